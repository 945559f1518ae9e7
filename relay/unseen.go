package relay

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/timing"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/replication/slotlifecycle"
)

// A poll never sees a row that the application deletes in the inserting transaction. A relay that has fallen back to
// polling therefore checks that the committed inserts in the table's statistics have been settled, or are still in the
// table. The deletes alone prove nothing, because a job may delete published rows.

const (
	unseenInterval = 4 * time.Second
	statisticsLag  = 12 * time.Second // see table.Writes
	unseenWindow   = 10 * time.Minute // after which the counts restart, so that old differences hide no loss
	unseenNotice   = 15 * time.Minute // for which a loss makes the relay unready
)

// insertBalance compares the inserts into the table with the rows that were settled, during one window. It counts the inserts
// of a period that begins and ends statisticsLag inside that window, so that late statistics cannot look like a loss.
type insertBalance struct {
	began       time.Time
	first, last table.Writes
	settled     int64 // by this relay, before the window
	accounted   int64 // rows that were settled during it, by any relay

	// A backend that has been busy since the window began can withhold the inserts of rows that were settled before it.
	withholding []int32
	countsFrom  time.Time // by then, those of the others have arrived

	inserted, deleted int64
	suspected         int64 // the value of inserted at suspectedAt, when it exceeded accounted
	suspectedAt       time.Time
}

// add takes a sample, and reports whether inserts are unaccounted for although all statistics have arrived.
func (b *insertBalance) add(now time.Time, w table.Writes, settled int64, relayDeletes bool) (suspect bool) {
	last := b.last
	if now.Sub(b.began) > unseenWindow || w.Inserted < last.Inserted || w.Deleted < last.Deleted {
		*b = insertBalance{began: now, first: w, last: w, settled: settled, withholding: slices.Clone(w.Busy), countsFrom: now.Add(statisticsLag + unseenInterval)}
		return false
	}

	b.last = w
	b.accounted = max(settled-b.settled, w.Updated-b.first.Updated) // the updates include the marks of other shards
	settledBefore := b.settled > 0 || b.first.Updated > 0 || (relayDeletes && b.first.Deleted > 0)
	withheld := len(b.withholding)
	b.withholding = slices.DeleteFunc(b.withholding, func(pid int32) bool { return !slices.Contains(w.Busy, pid) })
	if len(b.withholding) < withheld && b.countsFrom.Before(now.Add(2*unseenInterval)) {
		b.countsFrom = now.Add(2 * unseenInterval) // it has been silent for long, so it reports at once
	}
	if settledBefore && now.Before(b.countsFrom) {
		return false // these inserts can be those of rows that were settled before the window
	}

	inserted := w.Inserted - last.Inserted
	deleted := w.Deleted - last.Deleted
	liveIsExact := w.Estimates == last.Estimates && (w.Live > 0 || deleted <= inserted)
	if liveIsExact { // nothing else tells a commit from a rollback
		b.inserted += max(0, min(inserted, w.Live-last.Live+deleted))
		b.deleted += deleted
	}

	if b.suspected > b.accounted {
		return now.Sub(b.suspectedAt) >= statisticsLag
	}
	if b.inserted > b.accounted && b.deleted > 0 {
		b.suspected = b.inserted
		b.suspectedAt = now
	}
	return false
}

// unseen returns a lower bound of the rows that were deleted unpublished, given the table's rows from this window.
func (b *insertBalance) unseen(rows, pending int64) int64 {
	return min(b.deleted, b.suspected-rows, b.suspected-b.accounted-pending)
}

// unseenRows is a loss that unseenWatch has found.
type unseenRows struct {
	rows int64
	at   time.Time
}

// unseenWatch looks for rows that a fallback to polling misses. Any goroutine may call err.
type unseenWatch struct {
	deps      *delivery.Deps
	active    *activeMode
	poll      *polling.Source
	lifecycle *slotlifecycle.Controller
	shared    *postgres.Pool // if nil, run opens a connection
	last      atomic.Pointer[unseenRows]
}

// run runs next to a polling session, until ctx is cancelled.
func (u *unseenWatch) run(ctx context.Context) error {
	own := postgres.NewPool(u.deps.Outbox.Database, 1)
	defer own.CloseIdle()

	var balance insertBalance
	for wait := time.Duration(0); timing.Sleep(ctx, wait) == nil; {
		info := u.poll.State().Table()
		if info == nil || u.active.get().why == nil {
			balance = insertBalance{}
			wait = fitnessInterval
			continue
		}
		if info.MarkMovesRows || (u.deps.Outbox.AfterPublish == checkpoint.Delete && !u.deps.Outbox.Shard.Whole()) {
			return nil // the statistics cannot tell the work of the relays from that of the application
		}
		if info.Definition.PublicationFilter != "" || u.deps.Outbox.Pending != "" {
			return nil // the deleted rows may have been no events
		}

		err := cmp.Or(u.shared, own).With(ctx, func(conn *pgx.Conn) (err error) {
			wait, err = u.check(ctx, conn, *info, &balance)
			return err
		})
		if err != nil && ctx.Err() == nil {
			u.deps.Log.Debug("cannot check whether polling misses deleted rows", "error", err)
			wait = max(wait, unseenInterval)
		}
	}
	return nil
}

// check takes one sample, and returns the time until the next.
func (u *unseenWatch) check(ctx context.Context, conn *pgx.Conn, info table.Info, balance *insertBalance) (time.Duration, error) {
	writes, err := u.deps.Outbox.ReadWrites(ctx, conn, info)
	relayDeletes := u.deps.Outbox.AfterPublish == checkpoint.Delete
	if err != nil || !balance.add(time.Now(), writes, u.deps.Metrics.Settled.Load(), relayDeletes) {
		return unseenInterval, err
	}
	if info.Version < 150000 && (relayDeletes || !writes.MostlyUnmarked()) {
		return unseenInterval, nil // there, an idle backend withholds its statistics until its next transaction
	}

	suspect := *balance
	*balance = insertBalance{}
	rows, pending, err := countWrittenSince(ctx, conn, u.deps.Outbox, info, suspect.first.NextXID)
	suspect.accounted = max(suspect.accounted, u.deps.Metrics.Settled.Load()-suspect.settled)
	lost := suspect.unseen(rows, pending)
	if err != nil || lost <= 0 {
		return time.Minute, err // the count is too costly to repeat soon
	}

	u.lifecycle.Deletes.Observe(true)
	reported := u.missesRows()
	u.last.Store(&unseenRows{rows: lost, at: time.Now()})
	if !reported {
		u.deps.Log.Error("polling misses events, so the relay is not ready", "error", u.err())
	}
	return unseenInterval, nil
}

// err returns an error if the relay polls as a fallback, and has recently missed events.
func (u *unseenWatch) err() error {
	last := u.last.Load()
	why := u.active.get().why
	if last == nil || why == nil || time.Since(last.at) > unseenNotice {
		return nil
	}
	return fmt.Errorf("the application deletes rows before a poll reads them (at least %d), and those events are lost unless a slot holds them; "+
		"the relay cannot stream, because %w", last.rows, why)
}

func (u *unseenWatch) missesRows() bool { return u.err() != nil }

// countWrittenSince counts the rows that transaction xid or a later one has written, and those of them that are
// pending. It reads the whole table, with a short timeout.
func countWrittenSince(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, xid uint32) (rows, pending int64, err error) {
	sql := fmt.Sprintf("SELECT count(*), count(*) FILTER (WHERE %s) FROM %s WHERE age(xmin) <= age('%d'::xid)", info.Model.PendingSQL(""), o.Table.SQL(), xid)
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	err = postgres.WithShortTimeout(ctx, conn, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, sql, pgx.QueryExecModeExec).Scan(&rows, &pending)
	})
	if err != nil {
		return 0, 0, fmt.Errorf("count the new rows of %s: %w", o.Table, err)
	}
	return rows, pending, nil
}
