package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

const (
	// searchMessages bounds what the server buffers at a time, on a disk that may be almost full. An event takes up to three.
	searchMessages = 300_000

	searchBatch = 10_000 // row ids per query

	searchAttempts = 3
)

// ErrSearchFailed means that the disk guard cannot decide yet. It does so after searchAttempts such errors at the latest.
var ErrSearchFailed = errors.New("the search of the slot for events whose rows were deleted has failed")

// slotSearch searches the slot for the only copy of an event. A stream notices a deleted row only after it has published the
// event. Before the disk guard drops a slot, it therefore decodes the waiting events and looks for their rows.
type slotSearch struct {
	slots     *slot.Manager
	outbox    *table.Outbox
	log       *slog.Logger
	deletes   *Deletes
	crashes   *Crashes
	lastKnown *LastKnown
	polled    *Polled

	awaitsSkip atomic.Bool // a search has ended at WAL that the stream can skip, and the slot is still over its limit
}

// run observes a delete if the slot has the only copy of an event, or if that cannot be ruled out. Decoding can
// fail or even crash the server, so the attempts are limited, and none is made if the stream has crashed it.
func (s *slotSearch) run(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) error {
	if s.crashes.count >= crashLimit {
		return s.keepUnsearched(ctx, sql, info, errors.New("PostgreSQL has crashed repeatedly while it decoded this WAL"))
	}

	row, err := s.findDeleted(ctx, sql, info, status.Current)
	switch {
	case row != "":
		s.deletes.Observe(true)
		s.log.Warn("the slot is kept, because it has the only copy of an event whose row was deleted", "slot", s.outbox.Names.Slot(), "row", row)
		return s.deletes.store(ctx, sql, info)
	case err == nil || ctx.Err() != nil:
		return cmp.Or(err, ctx.Err())
	case postgres.HasCode(err, pgerrcode.ObjectInUse, pgerrcode.LockNotAvailable):
		return fmt.Errorf("search the slot for events whose rows were deleted: %w", err)
	case postgres.HasCode(err, pgerrcode.UndefinedObject, pgerrcode.CharacterNotInRepertoire, pgerrcode.UntranslatableCharacter):
		s.awaitsSkip.Store(true) // see Undecodable: a stream skips no WAL once a delete is observed, and would never get further
		return nil
	case s.crashes.failedSearches.Add(1) < searchAttempts:
		return fmt.Errorf("%w: %w", ErrSearchFailed, err)
	}
	return s.keepUnsearched(ctx, sql, info, err)
}

// keepUnsearched treats the slot as if it had the only copy of an event. Storing that spares the server the searches of later leaders.
func (s *slotSearch) keepUnsearched(ctx context.Context, sql *pgx.Conn, info table.Info, cause error) error {
	s.deletes.Observe(true)
	s.crashes.failedSearches.Store(0)
	s.log.Warn("the slot is kept, because it cannot be searched for events whose rows were deleted: "+
		"the disk guard and the fallback to polling are off for seven days", "slot", s.outbox.Names.Slot(), "error", cause, "remedy", dropAdvice(s.slots))
	return s.deletes.store(ctx, sql, info)
}

// errFound ends the search of the slot.
var errFound = errors.New("a deleted row was found")

// findDeleted returns the id of a row that is gone although its event is unpublished, or "".
func (s *slotSearch) findDeleted(ctx context.Context, sql *pgx.Conn, info table.Info, until pglogrepl.LSN) (deleted string, err error) {
	isUnpublished, err := s.readUnpublished(ctx, sql, info)
	if err != nil {
		return "", err
	}
	query, err := s.goneSQL(ctx, sql, info)
	if err != nil {
		return "", err
	}

	err = s.peekRows(ctx, sql, info, until, func(rows []slotRow) error {
		rows = slices.DeleteFunc(rows, func(r slotRow) bool { return !isUnpublished(r) })
		for batch := range slices.Chunk(rows, searchBatch) {
			gone, err := findGone(ctx, sql, query, batch)
			if err != nil {
				return err
			}
			if i := slices.IndexFunc(gone, isUnpublished); i >= 0 { // a poll may have published and deleted a row meanwhile
				deleted = gone[i].row.ID()
				return errFound
			}
		}
		return nil
	})
	if deleted != "" {
		return deleted, nil
	}
	return "", err
}

// goneSQL returns the query for findGone.
func (s *slotSearch) goneSQL(ctx context.Context, sql *pgx.Conn, info table.Info) (string, error) {
	lacks := func(t outbox.Table, column string) string {
		return fmt.Sprintf("NOT EXISTS (SELECT FROM %s l WHERE %s)", t.SQL(), info.Model.Keys.ID.Operators.Equal("l."+postgres.Ident(column), "w.id"))
	}
	gone := lacks(s.outbox.Table, info.Model.Keys.ID.Name)
	schema, unusable, err := deadletter.For(s.outbox).ReadSchema(ctx, sql, info)
	if err != nil {
		return "", err
	}
	if unusable == "" {
		gone += " AND " + lacks(s.outbox.Table.DeadLetters(), schema.Keys.ID.Name)
	}
	return fmt.Sprintf("/* walrelay:gone */ SELECT pg_current_snapshot()::text, "+
		"ARRAY(SELECT w.n FROM unnest($1::text[]::%s) WITH ORDINALITY w (id, n) WHERE %s)", info.Model.IDArrayType(), gone), nil
}

// findGone returns the committed rows that are in neither the outbox nor the dead-letter table.
func findGone(ctx context.Context, sql *pgx.Conn, query string, rows []slotRow) (gone []slotRow, err error) {
	var ids []string
	for _, r := range rows {
		ids = append(ids, r.row.ID())
	}

	var text string
	var ordinals []int64
	if err := postgres.Once(ctx, sql, query, ids).Scan(&text, &ordinals); err != nil {
		return nil, fmt.Errorf("look up the rows that the slot holds: %w", err)
	}
	snapshot, err := checkpoint.ParseSnapshot(text)
	if err != nil {
		return nil, err
	}

	for _, n := range ordinals {
		if r := rows[n-1]; snapshot.Sees(r.xid) {
			gone = append(gone, r)
		}
	}
	return gone, nil
}

// slotRow is an event in the slot.
type slotRow struct {
	row checkpoint.Row
	at  outbox.Position
	xid uint32
}

// readUnpublished returns a function that reports whether a row is known not to be on Kafka. Any other may have been deleted
// because it was published.
func (s *slotSearch) readUnpublished(ctx context.Context, sql *pgx.Conn, info table.Info) (func(slotRow) bool, error) {
	stored, err := state.PhaseOf(s.outbox).Read(ctx, sql, info)
	if err != nil {
		return nil, err
	}
	progress, err := state.ProgressOf(s.outbox).Read(ctx, sql, info, streamName(s.slots))
	if err != nil {
		return nil, err
	}

	polls := stored.Phase == state.Polling || stored.Phase == state.Copying
	return func(r slotRow) bool {
		if r.at.LSN < pglogrepl.LSN(s.lastKnown.settledLSN.Load()) || r.at.Before(progress.Settled) || r.at.Before(progress.Published) {
			return false
		}
		if !polls && r.at.LSN >= stored.Until {
			return true
		}
		polled, complete := s.polled.find(r.row.WithOrigin(info.IDGeneration.Value, 0), r.at.LSN, stored.Snapshot)
		return complete && !polled
	}, nil
}

// peekRows passes the events in the slot to f, in parts. It can repeat the first part.
func (s *slotSearch) peekRows(ctx context.Context, sql *pgx.Conn, info table.Info, until pglogrepl.LSN, f func([]slotRow) error) error {
	d := decoder.New(s.outbox.Table, s.outbox.Columns, 0)
	d.Read(info.Model.DecoderOptions)
	d.Expect(info.Columns)
	d.AcceptOutdated(info.Columns)

	var at outbox.Position
	var rows []slotRow
	add := func(message []byte) error {
		kind, err := d.Decode(message)
		if err != nil && !errors.As(err, new(*decoder.RowError)) {
			return err
		}

		switch kind {
		case decoder.KindBegin:
			at = outbox.Position{LSN: d.Begin().FinalLSN}
		case decoder.KindInsert:
			if ev := d.Event(); ev != nil && !ev.Published {
				if row := checkpoint.RowOf(ev); row.ID() != "" {
					rows = append(rows, slotRow{row, at, d.Begin().XID})
				}
			}
			at.Ordinal++
		}
		return nil
	}
	return s.slots.PeekInParts(ctx, sql, until, searchMessages, add, func() error {
		part := rows
		rows = rows[:0]
		return f(part)
	})
}
