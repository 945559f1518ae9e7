package slotlifecycle

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// If the application deletes rows before they are published, the slot has the only copy of those events.
// A leader that notices this stores it in the slot's record, where its successors and the other shards find it.

// deletesMemory is how long WALOnly stays true after the last observed delete. A single cleanup
// must not disable the fallback to polling permanently.
const deletesMemory = 7 * 24 * time.Hour

// WALOnly reports whether events that the stream misses cannot be recovered from the table: with
// RELAY_AFTER_PUBLISH=keep, or if the application is known to delete rows before they are
// published.
func (ctl *Controller) WALOnly() bool { return ctl.shows() != state.ShowsAll }

// ObserveDeletes records whether the application was seen to delete an unpublished row, which makes
// WALOnly true. That does not expire while the slot is over its limit, because the rest of the
// backlog may contain deleted rows.
func (ctl *Controller) ObserveDeletes(deleted bool) {
	if deleted {
		ctl.deletedAt.Store(time.Now().Unix())
	} else if at := ctl.deletedAt.Load(); at != 0 && isExpired(at) && ctl.slots.OverLimit(*ctl.lastStatus.Load()) == "" {
		ctl.deletedAt.Store(0)
	}
}

func isExpired(deletedAt int64) bool { return time.Since(time.Unix(deletedAt, 0)) > deletesMemory }

// recallDeletes adopts the deletes that are stored for any shard of the table. It must precede every
// decision to give up WAL, because this process may never have streamed.
func (ctl *Controller) recallDeletes(ctx context.Context, sql *pgx.Conn) error {
	for _, id := range shard.All(ctl.outbox.Shard.Count) {
		record, _, err := state.SlotOf(ctl.outbox.ForShard(id)).Read(ctx, sql)
		if err != nil {
			return err
		}
		own := ctl.outbox.Shard.Whole() || id == ctl.outbox.Shard
		if record.DeletedAt > ctl.deletedAt.Load() && (own || !isExpired(record.DeletedAt)) { // an idle shard never clears its record
			ctl.deletedAt.Store(record.DeletedAt)
		}
	}
	return nil
}

// storeDeletes adds the observed deletes to the slot's record while no stream writes it.
func (ctl *Controller) storeDeletes(ctx context.Context, sql *pgx.Conn, info table.Info) error {
	if ctl.deletedAt.Load() == 0 {
		return nil
	}

	record, _, err := state.SlotOf(ctl.outbox).Read(ctx, sql)
	if err != nil {
		return err
	}
	if record.DeletedAt != 0 || record.Limit == 0 {
		return nil
	}

	record.DeletedAt = ctl.deletedAt.Load()
	_, err = state.SlotOf(ctl.outbox).Write(ctx, sql, info, record)
	if errors.Is(err, state.ErrLocked) {
		return nil // the next check tries again
	}

	return err
}

// StoreDeletes stores the first observed delete at once. Record would do so only when the slot can
// advance, which one unacknowledged event prevents.
func (w *Watcher) StoreDeletes(ctx context.Context, conn *pgx.Conn) error {
	if w.record.DeletedAt != 0 || w.lifecycle.deletedAt.Load() == 0 || !w.session.HasState {
		return nil
	}
	return w.Record(ctx, conn, w.record.Confirmed)
}
