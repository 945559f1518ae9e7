package slotlifecycle

import (
	"context"
	"errors"
	"fmt"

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

	searchBatch = 10_000 // row ids per query
)

// searchSlot observes a delete if the slot has the only copy of an event. Decoding can fail or even crash the server. The
// table's statistics then decide, and the result is an error unless they show that no row was deleted.
func (ctl *Controller) searchSlot(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) error {
	failure := errors.New("decoding the slot has failed repeatedly")
	if ctl.failedSearches.Load() < crashLimit && ctl.crashes.count < crashLimit {
		var row string
		row, failure = ctl.findDeleted(ctx, sql, info, status)
		if row != "" {
			ctl.ObserveDeletes(true)
			ctl.log.Warn("the slot is kept, because it has the only copy of an event whose row was deleted", "slot", ctl.outbox.Names.Slot(), "row", row)
			return ctl.storeDeletes(ctx, sql, info)
		}
		if failure == nil || ctx.Err() != nil {
			return failure
		}
		if !postgres.HasCode(failure, pgerrcode.ObjectInUse, pgerrcode.LockNotAvailable) {
			ctl.failedSearches.Add(1)
		}
	}

	writes, err := ctl.outbox.ReadWrites(ctx, sql, info)
	if err == nil && writes.Deleted == 0 {
		return nil
	}
	return fmt.Errorf("the slot may have the only copy of events whose rows were deleted (to drop it anyway, run %s): %w",
		ctl.outbox.Command("slot drop"), errors.Join(failure, err))
}

// findDeleted returns the id of a row that is gone although its event is unpublished, or "".
func (ctl *Controller) findDeleted(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (string, error) {
	ids, xids, err := ctl.unpublishedRows(ctx, sql, info, status)
	if err != nil || len(ids) == 0 {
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

	for first := 0; first < len(ids); first += searchBatch {
		var text string
		var ordinals []int64
		if err := postgres.Once(ctx, sql, query, ids[first:min(first+searchBatch, len(ids))]).Scan(&text, &ordinals); err != nil {
			return "", fmt.Errorf("look up the rows that the slot holds: %w", err)
		}
		snapshot, err := checkpoint.ParseSnapshot(text)
		if err != nil {
			return "", err
		}

		for _, n := range ordinals {
			if at := first + int(n) - 1; snapshot.Sees(xids[at]) {
				return ids[at], nil
			}
		}
	}
	return "", nil
}

// unpublishedRows returns the first rows in the slot that are known not to be on Kafka, and the transaction of each.
// Any other may have been deleted because it was published.
func (ctl *Controller) unpublishedRows(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (ids []string, xids []uint32, err error) {
	stored, err := ctl.stateTable.Read(ctx, sql, info)
	if err != nil {
		return nil, nil, err
	}
	progress, err := ctl.stateTable.ReadProgress(ctx, sql, info, ctl.StreamName())
	if err != nil {
		return nil, nil, err
	}

	polls := stored.Phase == state.Polling || stored.Phase == state.Copying
	isUnpublished := func(row checkpoint.Row, at outbox.Position) bool {
		if at.LSN < pglogrepl.LSN(ctl.settledLSN.Load()) || at.Before(progress.Settled) || at.Before(progress.Published) {
			return false
		}
		if !polls && at.LSN >= stored.Until {
			return true
		}
		polled, complete := ctl.polled.find(row.WithOrigin(info.IDGeneration.Value, 0), at.LSN, stored.Snapshot)
		return complete && !polled
	}

	d := decoder.New(ctl.outbox.Table, ctl.outbox.Columns, 0)
	d.Read(info.Model.DecoderOptions)
	d.Expect(info.Columns)
	d.AcceptOutdated(info.Columns)

	var at outbox.Position
	err = ctl.slots.Peek(ctx, sql, status.Current, searchMessages, func(message []byte) error {
		kind, err := d.Decode(message)
		if err != nil && !errors.As(err, new(*decoder.RowError)) {
			return err
		}

		switch kind {
		case decoder.KindBegin:
			at = outbox.Position{LSN: d.Begin().FinalLSN}
		case decoder.KindInsert:
			if ev := d.Event(); ev != nil && !ev.Published {
				if row := checkpoint.RowOf(ev); row.ID() != "" && isUnpublished(row, at) {
					ids = append(ids, row.ID())
					xids = append(xids, d.Begin().XID)
				}
			}
			at.Ordinal++
		}
		return nil
	})
	return ids, xids, err
}
