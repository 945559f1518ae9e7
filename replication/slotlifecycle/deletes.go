package slotlifecycle

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres/shard"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// deletesMemory is how long WALOnly stays true after the last observed delete. A single cleanup
// must not disable the fallback to polling permanently.
const deletesMemory = 7 * 24 * time.Hour

// Deletes knows whether the table can supply the events that the stream misses. Any goroutine may use it.
// If the application deletes rows before they are published, the slot has the only copy of those events.
// A leader that notices this stores it in the slot's record, where its successors and the other shards find it.
type Deletes struct {
	outbox    *table.Outbox
	latest    *delivery.LatestAdmission
	lastKnown *LastKnown

	seenAt atomic.Int64 // Unix time when the application last deleted an unpublished row, or 0
}

func (d *Deletes) tableShows() state.Shows {
	return state.TableShows(d.outbox.AfterPublish, d.latest.LeavingKeep(), d.seenAt.Load() != 0)
}

// showsPublished reports whether the table shows which of its rows are published, even if the slot is lost.
func (d *Deletes) showsPublished() bool { return d.tableShows() != state.ShowsNothing }

// WALOnly reports whether events that the stream misses cannot be recovered from the table: with
// RELAY_AFTER_PUBLISH=keep, or if the application is known to delete rows before they are
// published.
func (d *Deletes) WALOnly() bool { return d.tableShows() != state.ShowsAll }

// Observe records whether the application was seen to delete an unpublished row, which makes
// WALOnly true. That does not expire while the slot is over its limit, because the rest of the
// backlog may contain deleted rows.
func (d *Deletes) Observe(deleted bool) {
	if deleted {
		d.seenAt.Store(time.Now().Unix())
	} else if at := d.seenAt.Load(); at != 0 && isExpired(at) {
		if _, over := d.lastKnown.Status(); over == "" {
			d.seenAt.Store(0)
		}
	}
}

func isExpired(deletedAt int64) bool { return time.Since(time.Unix(deletedAt, 0)) > deletesMemory }

// load adopts the deletes that are stored for any shard of the table. It must precede every
// decision to give up WAL, because this process may never have streamed.
func (d *Deletes) load(ctx context.Context, sql *pgx.Conn) error {
	for _, id := range shard.All(d.outbox.Shard.Count) {
		record, _, err := state.SlotOf(d.outbox.ForShard(id)).Read(ctx, sql)
		if err != nil {
			return err
		}
		own := d.outbox.Shard.Whole() || id == d.outbox.Shard
		if record.DeletedAt > d.seenAt.Load() && (own || !isExpired(record.DeletedAt)) { // an idle shard never clears its record
			d.seenAt.Store(record.DeletedAt)
		}
	}
	return nil
}

// store adds the observed deletes to the slot's record while no stream writes it.
func (d *Deletes) store(ctx context.Context, sql *pgx.Conn, info table.Info) error {
	if d.seenAt.Load() == 0 {
		return nil
	}

	record, _, err := state.SlotOf(d.outbox).Read(ctx, sql)
	if err != nil {
		return err
	}
	if record.DeletedAt != 0 || record.Limit == 0 {
		return nil
	}

	record.DeletedAt = d.seenAt.Load()
	_, err = state.SlotOf(d.outbox).Write(ctx, sql, info, record)
	return ignoreLocked(err) // the next check tries again
}
