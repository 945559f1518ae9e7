package reconcile

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/replication/slotlifecycle"
)

// The first leader with mark after one with keep marks what it streams, and also the rows that keep has published. It
// finds those as the reconciliation scan finds missed rows: they are still pending although the stream is settled
// past a later fence. Without a gap, the slot has delivered them, so they are on Kafka or dead-lettered.
//
// Once none is left, the session stores the new setting and restarts. That write follows the marks in the WAL, so no
// failover can preserve it without them. A crash or another leader before it only repeats the work.

const (
	// This many updates share one check for a gap, which takes up to a second.
	keptUpdates = 10

	// keptPages is the number of pages that one statement reads, from all partitions together.
	keptPages = 128

	// The session restarts once a new walsender would have to reread at most rereadBytes, or after rereadTimeout.
	rereadBytes   = 16 << 20
	rereadTimeout = time.Minute

	storeTimeout = 3 * time.Second
)

// KeptRows is the progress of one session through the rows that RELAY_AFTER_PUBLISH=keep has published.
type KeptRows struct {
	Marked   int64
	Percent  int64  // of the table's pages that it has read
	Locked   int    // rows of the last batch that other transactions had locked
	WaitsFor string // completes "it waits for …"; empty while it works
}

// KeptMarker marks the rows that keep has published.
type KeptMarker struct {
	scanner
	lifecycle *slotlifecycle.Controller
	pid       int32 // of the session's walsender
	page      int64 // markPages has passed the pages before it
	progress  KeptRows
}

// NewKeptMarker returns the scan of a session that leaves keep, and whose walsender has that process id.
func NewKeptMarker(o Options, lifecycle *slotlifecycle.Controller, pid int32) *KeptMarker {
	return &KeptMarker{scanner: scanner{Options: o, position: &position{rows: table.RangeRows, fullPass: true}}, lifecycle: lifecycle, pid: pid}
}

// Run tries until ctx is cancelled, and reports whether the change is complete. The session must then restart.
func (k *KeptMarker) Run(ctx context.Context) (complete bool) {
	k.Log.Info("changing from RELAY_AFTER_PUBLISH=keep: marking the rows that are already published")
	defer k.Memory.KeptRows.Store(nil)

	for lastError := ""; ; {
		err := k.markAll(ctx)
		switch {
		case err == nil:
			k.Log.Info("the change from RELAY_AFTER_PUBLISH=keep is complete", "rows_marked", k.progress.Marked)
			return true
		case ctx.Err() == nil && err.Error() != lastError:
			lastError = err.Error()
			k.Log.Warn("the rows that keep has published cannot be marked yet: streaming continues", "error", err)
		}

		k.report("a retry after this error: " + err.Error())
		if timing.Sleep(ctx, retryInterval) != nil {
			return false
		}
	}
}

// report passes the progress to the monitor.
func (k *KeptMarker) report(waitsFor string) {
	k.progress.WaitsFor = waitsFor
	k.Memory.KeptRows.Store(new(k.progress))
}

// markAll returns nil once every row that keep has published is marked, and the new setting is stored.
func (k *KeptMarker) markAll(ctx context.Context) error {
	conn, err := k.Connect(ctx)
	if err != nil {
		return err
	}
	defer postgres.Close(conn.PgConn())

	k.report("running write transactions to end")
	if err := k.lifecycle.AwaitWriters(ctx, conn); err != nil { // keep may have streamed a commit that is not visible yet
		return err
	}
	if err := k.markPages(ctx, conn); err != nil {
		return err
	}
	if err := k.awaitRestartLSN(ctx); err != nil {
		return err
	}

	for {
		seen, _, err := k.scan(ctx, conn)
		if err != nil {
			return err
		}

		if err := k.mark(ctx, conn, located{ids: seen}); err != nil {
			return err
		}

		locked, err := StillPending(ctx, conn, k.Outbox, k.Info, seen)
		if err != nil {
			return err
		}

		k.progress.Locked = len(locked)
		if len(seen) < sweepRows && len(locked) == 0 {
			return k.storeMark(ctx, conn)
		}
	}
}

// markPages reads a large table once, in physical order, whereas each scan sorts all rows that remain. It only saves
// time: it misses rows that are locked or moved meanwhile, and the scans find those.
func (k *KeptMarker) markPages(ctx context.Context, conn *pgx.Conn) error {
	extent, err := readExtent(ctx, conn, k.Outbox, k.Info)
	if err != nil {
		return err
	}

	step := max(1, keptPages/max(1, extent.relations))
	for extent.pages > step && k.page < extent.pages {
		var all []located
		next := k.page
		for next < extent.pages && len(all) < keptUpdates {
			rows := located{firstPage: next}
			for ; next < extent.pages && len(rows.ids) < sweepRows; next += step {
				ids, err := pendingInPages(ctx, conn, k.Outbox, k.Info, next, next+step)
				if err != nil {
					return err
				}
				rows.ids = append(rows.ids, ids...)
				rows.endPage = next + step
			}

			all = append(all, rows)
		}

		if err := k.mark(ctx, conn, all...); err != nil {
			return err
		}

		k.page = next
		k.progress.Percent = min(100, 100*next/extent.pages)
	}

	k.page = math.MaxInt64 // a retry does not read the row versions that the marks have appended
	k.progress.Percent = 100
	return nil
}

// awaitRestartLSN waits for the slot to release the WAL of many marks, which takes about 30 s. The next session's
// walsender would otherwise read it all again before it sends a new event.
func (k *KeptMarker) awaitRestartLSN(ctx context.Context) error {
	k.report("the slot to release the WAL of these updates")
	defer k.report("")

	for deadline := time.Now().Add(rereadTimeout); k.progress.Marked > keptUpdates*sweepRows && time.Now().Before(deadline); {
		if err := k.Requests.awaitCheck(ctx); err != nil {
			return err
		}
		if status, _ := k.lifecycle.LastKnown.Status(); slot.Lag(status.Current, status.Restart) <= rereadBytes {
			break
		}
	}
	return nil
}

// mark marks those of the rows that the stream leaves pending, except locked ones. The rows were visible before the call.
func (k *KeptMarker) mark(ctx context.Context, conn *pgx.Conn, all ...located) error {
	if err := k.awaitStream(ctx, conn); err != nil {
		return err
	}
	if err := k.Requests.awaitCheck(ctx); err != nil { // a gap may be why these rows are pending
		return err
	}

	for i, rows := range all {
		if i > 0 { // new events follow the last update in the WAL, so let the stream pass it first
			if err := k.awaitStream(ctx, conn); err != nil {
				return err
			}
		}

		marked, err := markUnlocked(ctx, conn, k.Outbox, k.Info, rows)
		if err != nil {
			return err
		}
		k.progress.Marked += int64(marked)
	}

	return nil
}

// awaitStream waits until the stream is settled up to the present end of the WAL.
func (k *KeptMarker) awaitStream(ctx context.Context, conn *pgx.Conn) error {
	k.report("the stream to catch up")
	defer k.report("")
	return k.awaitFence(ctx, conn)
}

// storeMark is not interrupted by the end of the session, so that a change that is stored is also logged.
func (k *KeptMarker) storeMark(ctx context.Context, conn *pgx.Conn) error {
	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer done()
	return state.SettingsOf(k.Outbox).LeaveKeep(ctx, conn, k.Info, k.pid)
}

// awaitCheck waits until a check of the slot and the publication that began after the call has found no gap.
func (r *Requests) awaitCheck(ctx context.Context) error {
	for {
		trusted := make(chan bool, 1)
		r.Check.Store(&trusted)

		select {
		case <-ctx.Done():
			return ctx.Err()
		case ok := <-trusted:
			if ok {
				return nil
			}
		}
	}
}

// The following statements go by pages, because the old rows tie in the polling order, so any statement that sorts them reads them all.

// tableExtent is the physical size of a table. Its partitions share the page numbers.
type tableExtent struct {
	pages     int64 // of the largest partition
	relations int64
}

// readExtent returns the table's present size.
func readExtent(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (e tableExtent, err error) {
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:extent */
SELECT coalesce(max(pg_relation_size(oid)), 0) / current_setting('block_size')::bigint, count(*) FROM pg_class
WHERE relkind = 'r' AND (oid = %[1]d OR oid IN (SELECT relid FROM pg_partition_tree(%[1]d::oid::regclass)))`, info.TableOID)).Scan(&e.pages, &e.relations)
	if err != nil {
		return e, fmt.Errorf("read the size of %s: %w", o.Table, err)
	}
	return e, nil
}

// pendingInPages returns the ids of the pending rows from page first up to, but excluding, page end.
func pendingInPages(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, first, end int64) ([]string, error) {
	// OFFSET keeps the planner from reading the whole index on pending rows instead of the pages.
	rows := postgres.Once(ctx, conn, fmt.Sprintf(`/* walrelay:pages */
SELECT id::text FROM (SELECT %s, %s FROM %s WHERE %s OFFSET 0) t (id, pending) WHERE pending`,
		postgres.Ident(o.Columns.ID), o.PendingSQL(info), o.Table.SQL(), pageRangeSQL(first, end)))
	ids, err := postgres.Collect(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("read pages %d to %d of %s: %w", first, end, o.Table, err)
	}
	return ids, nil
}

func pageRangeSQL(first, end int64) string {
	return fmt.Sprintf("ctid >= '(%d,0)' AND ctid < '(%d,0)'", first, end)
}

// located lists rows. Unless endPage is 0, they were found from firstPage up to, but excluding, that page.
type located struct {
	ids                []string
	firstPage, endPage int64
}

// markUnlocked marks the rows as published and returns their number. It skips those that are locked, are not pending or
// have left their pages.
func markUnlocked(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, rows located) (int, error) {
	if len(rows.ids) == 0 {
		return 0, nil
	}

	where := o.PendingSQL(info)
	if rows.endPage != 0 { // saves an index lookup for each row
		where += " AND " + pageRangeSQL(rows.firstPage, rows.endPage)
	}

	// The IN implies the condition on the ctid alone, which gives a TID scan.
	tag, err := postgres.Write(ctx, conn, fmt.Sprintf(`/* walrelay:mark-kept */ WITH locked AS MATERIALIZED (
  SELECT l.tableoid AS part, l.ctid AS tuple FROM %[1]s l WHERE %[2]s AND %[3]s%[4]s FOR UPDATE SKIP LOCKED)
UPDATE %[1]s o SET %[5]s WHERE o.ctid = ANY (ARRAY(SELECT tuple FROM locked)) AND ((o.tableoid, o.ctid) IN (SELECT part, tuple FROM locked)) IS TRUE`,
		o.Table.SQL(), info.Model.IDInSQL("l."+postgres.Ident(o.Columns.ID), "$1::text[]::"+info.Model.IDArrayType()),
		where, o.GuardSQL("AND"), info.MarkSQL()), rows.ids)
	if err != nil {
		return 0, fmt.Errorf("mark %d rows of %s: %w", len(rows.ids), o.Table, err)
	}

	return int(tag.RowsAffected()), nil
}
