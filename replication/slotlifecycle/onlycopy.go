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
	// searchMessages bounds what the server buffers, on a disk that may be almost full. An event takes up to three.
	searchMessages = 300_000

	// searchWAL bounds the time of the search, during which the disk keeps filling.
	searchWAL = 16 << 30

	searchBatch = 10_000 // row ids per query
)

// searchSlot observes a delete if the slot has the only copy of an event. Decoding can fail or even crash the server. The
// table's statistics then decide, and the result is an error unless they show that no row was deleted. Once the search
// is given up, only deletes of unmarked rows count, or retention would keep the slot until the disk is full.
func (ctl *Controller) searchSlot(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) error {
	failure := errors.New("the slot cannot be searched completely")
	givenUp := ctl.failedSearches.Load() >= crashLimit || ctl.crashes.count >= crashLimit
	if !givenUp {
		until := min(status.Current, status.ConfirmedFlush+searchWAL)
		row, err := ctl.findDeleted(ctx, sql, info, until)
		if row != "" {
			ctl.ObserveDeletes(true)
			ctl.log.Warn("the slot is kept, because it has the only copy of an event whose row was deleted", "slot", ctl.outbox.Names.Slot(), "row", row)
			return ctl.storeDeletes(ctx, sql, info)
		}
		if (err == nil && until == status.Current) || ctx.Err() != nil {
			return cmp.Or(err, ctx.Err())
		}

		givenUp = err == nil
		failure = cmp.Or(err, failure)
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

// findDeleted returns the id of a row that is gone although its event is unpublished, or "".
func (ctl *Controller) findDeleted(ctx context.Context, sql *pgx.Conn, info table.Info, until pglogrepl.LSN) (string, error) {
	isUnpublished, err := ctl.readUnpublished(ctx, sql, info)
	if err != nil {
		return "", err
	}

	rows, err := ctl.peekRows(ctx, sql, info, until)
	rows = slices.DeleteFunc(rows, func(r slotRow) bool { return !isUnpublished(r) })
	if err != nil || len(rows) == 0 {
		return "", err
	}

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
	query := fmt.Sprintf("/* walrelay:gone */ SELECT pg_current_snapshot()::text, "+
		"ARRAY(SELECT w.n FROM unnest($1::text[]::%s) WITH ORDINALITY w (id, n) WHERE %s)",
		info.Model.IDArrayType(), gone)

	for batch := range slices.Chunk(rows, searchBatch) {
		var ids []string
		for _, r := range batch {
			ids = append(ids, r.row.ID())
		}

		var text string
		var ordinals []int64
		if err := postgres.Once(ctx, sql, query, ids).Scan(&text, &ordinals); err != nil {
			return "", fmt.Errorf("look up the rows that the slot holds: %w", err)
		}
		snapshot, err := checkpoint.ParseSnapshot(text)
		if err != nil {
			return "", err
		}

		for _, n := range ordinals {
			if r := batch[n-1]; snapshot.Sees(r.xid) && isUnpublished(r) { // a poll may have published and deleted it meanwhile
				return r.row.ID(), nil
			}
		}
	}
	return "", nil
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

// peekRows returns the first events in the slot.
func (ctl *Controller) peekRows(ctx context.Context, sql *pgx.Conn, info table.Info, until pglogrepl.LSN) (rows []slotRow, err error) {
	d := decoder.New(ctl.outbox.Table, ctl.outbox.Columns, 0)
	d.Read(info.Model.DecoderOptions)
	d.Expect(info.Columns)
	d.AcceptOutdated(info.Columns)

	var at outbox.Position
	err = ctl.slots.Peek(ctx, sql, until, searchMessages, func(message []byte) error {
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
	})
	return rows, err
}
