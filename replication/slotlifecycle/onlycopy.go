package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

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

// A stream notices a deleted row only after it has published the event. Before the disk guard drops a slot, it therefore
// decodes the waiting events and looks for their rows.

const (
	// searchMessages bounds what the server buffers at a time, on a disk that may be almost full. An event takes up to three.
	searchMessages = 300_000

	searchBatch = 10_000 // row ids per query
)

// searchSlot observes a delete if the slot has the only copy of an event. Decoding can fail or even crash the server. The
// table's statistics then decide, and the result is an error unless they show that no row was deleted. Once the search
// is given up, only deletes of unmarked rows count, or retention would keep the slot until the disk is full.
func (ctl *Controller) searchSlot(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) error {
	failure := errors.New("the slot cannot be searched completely")
	givenUp := ctl.failedSearches.Load() >= crashLimit || ctl.crashes.count >= crashLimit
	if !givenUp {
		row, err := ctl.findDeleted(ctx, sql, info, status.Current)
		if row != "" {
			ctl.ObserveDeletes(true)
			ctl.log.Warn("the slot is kept, because it has the only copy of an event whose row was deleted", "slot", ctl.outbox.Names.Slot(), "row", row)
			return ctl.storeDeletes(ctx, sql, info)
		}
		if err == nil || ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}

		failure = err
		if !postgres.HasCode(failure, pgerrcode.ObjectInUse, pgerrcode.LockNotAvailable) {
			ctl.failedSearches.Add(1)
		}
	}

	writes, err := ctl.outbox.ReadWrites(ctx, sql, info)
	suspect := ctl.outbox.AfterPublish == checkpoint.Mark && !info.MarkMovesRows && writes.MostlyUnmarked()
	if err == nil && (writes.Deleted == 0 || givenUp && !suspect) {
		return nil
	}
	return fmt.Errorf("the slot may have the only copy of events whose rows were deleted (to drop it anyway, run %s): %w",
		ctl.outbox.Command("slot drop"), errors.Join(failure, err))
}

// errFound ends the search of the slot.
var errFound = errors.New("a deleted row was found")

// findDeleted returns the id of a row that is gone although its event is unpublished, or "".
func (ctl *Controller) findDeleted(ctx context.Context, sql *pgx.Conn, info table.Info, until pglogrepl.LSN) (deleted string, err error) {
	isUnpublished, err := ctl.readUnpublished(ctx, sql, info)
	if err != nil {
		return "", err
	}
	query, err := ctl.goneSQL(ctx, sql, info)
	if err != nil {
		return "", err
	}

	err = ctl.peekRows(ctx, sql, info, until, func(rows []slotRow) error {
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
func (ctl *Controller) goneSQL(ctx context.Context, sql *pgx.Conn, info table.Info) (string, error) {
	lacks := func(t outbox.Table, column string) string {
		return fmt.Sprintf("NOT EXISTS (SELECT FROM %s l WHERE %s)", t.SQL(), info.Model.Keys.ID.Operators.Equal("l."+postgres.Ident(column), "w.id"))
	}
	gone := lacks(ctl.outbox.Table, info.Model.Keys.ID.Name)
	schema, unusable, err := deadletter.For(ctl.outbox).ReadSchema(ctx, sql, info)
	if err != nil {
		return "", err
	}
	if unusable == "" {
		gone += " AND " + lacks(ctl.outbox.Table.DeadLetters(), schema.Keys.ID.Name)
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
func (ctl *Controller) readUnpublished(ctx context.Context, sql *pgx.Conn, info table.Info) (func(slotRow) bool, error) {
	stored, err := ctl.stateTable.Read(ctx, sql, info)
	if err != nil {
		return nil, err
	}
	progress, err := ctl.stateTable.ReadProgress(ctx, sql, info, ctl.StreamName())
	if err != nil {
		return nil, err
	}

	polls := stored.Phase == state.Polling || stored.Phase == state.Copying
	return func(r slotRow) bool {
		if r.at.LSN < pglogrepl.LSN(ctl.settledLSN.Load()) || r.at.Before(progress.Settled) || r.at.Before(progress.Published) {
			return false
		}
		if !polls && r.at.LSN >= stored.Until {
			return true
		}
		polled, complete := ctl.polled.find(r.row.WithOrigin(info.IDGeneration.Value, 0), r.at.LSN, stored.Snapshot)
		return complete && !polled
	}, nil
}

// peekRows passes the events in the slot to f, in parts. It can repeat the first part.
func (ctl *Controller) peekRows(ctx context.Context, sql *pgx.Conn, info table.Info, until pglogrepl.LSN, f func([]slotRow) error) error {
	d := decoder.New(ctl.outbox.Table, ctl.outbox.Columns, 0)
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
	return ctl.slots.PeekInParts(ctx, sql, until, searchMessages, add, func() error {
		part := rows
		rows = rows[:0]
		return f(part)
	})
}
