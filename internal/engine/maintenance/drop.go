package maintenance

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/conn/searchpath"
)

const (
	// scanValidity is how long a scan that found all rows of a partition expired stays valid. It
	// avoids a new scan for each attempt if the drop keeps timing out on its lock.
	scanValidity = 10 * time.Minute

	maxPages = 8192 // pages that one statement scans: 64 MiB
)

// expired caches facts about a partition whose day ended before the retention period.
type expired struct {
	due       time.Time // the partition has an unexpired row until at least this time
	scannedAt time.Time // server time at which a scan found all rows expired
	logged    bool      // the relay has logged that pending rows prevent the drop
}

// drop drops expired partitions, oldest first.
func (p *partitions) drop(ctx context.Context, conn *pgx.Conn, l *layout) error {
	var past []partition
	known := map[uint32]*expired{}
	for _, day := range l.days {
		if !day.end.After(l.now.Add(-p.keep)) {
			past = append(past, day)
			known[day.oid] = cmp.Or(p.expired[day.oid], &expired{})
		}
	}

	p.expired = known
	slices.SortFunc(past, func(a, b partition) int { return a.end.Compare(b.end) })

	for _, day := range past {
		if !p.isLeader() {
			return nil
		}

		removed, err := p.dropIfExpired(ctx, conn, l, day)
		switch {
		case postgres.IsTimeout(err):
			p.log.Debug("partition is in use; the drop will be retried", "partition", day.table, "error", err)
			return nil // dropping any other partition needs the same lock on the parent table
		case postgres.IsPermissionDenied(err):
			return &postgres.FatalError{Reason: fmt.Sprintf("role %q may not drop partition %s", l.owner, day.table),
				Remedy: postgres.ShowSQL("ALTER TABLE %s OWNER TO %s", day.table.SQL(), postgres.Ident(l.owner)), Err: err}
		case err != nil:
			return fmt.Errorf("drop partition %s: %w", day.table, err)
		case removed:
			p.dropped.Inc()
			p.log.Info("dropped a partition", "partition", day.table)
		}
	}

	return nil
}

// dropIfExpired drops a partition if all its rows were published before the retention period.
func (p *partitions) dropIfExpired(ctx context.Context, conn *pgx.Conn, l *layout, day partition) (removed bool, err error) {
	known := p.expired[day.oid]
	if l.now.Before(known.due) {
		return false, nil
	}

	var pending bool
	err = postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:waiting */ SELECT EXISTS (SELECT FROM %s o WHERE (%s) IS NOT TRUE)",
		day.table.SQL(), p.published)).Scan(&pending)
	if err != nil {
		return false, err
	}

	if pending {
		known.scannedAt = time.Time{}
		if !known.logged {
			known.logged = true
			p.log.Info("keeping an expired partition: it has unpublished rows", "partition", day.table)
		}
		return false, nil
	}

	if l.now.Sub(known.scannedAt) > scanValidity {
		last, complete, err := p.lastPublished(ctx, conn, day, l.now.Add(-p.keep))
		if err != nil {
			return false, err
		}
		if !complete {
			return false, nil
		}

		if due := last.Add(p.keep); due.After(l.now) {
			known.due = due
			return false, nil
		}
		known.scannedAt = l.now
	}

	return p.dropLocked(ctx, conn, l, day)
}

// lastPublished returns the latest published_at of a partition, or the first one that it finds
// after cutoff. The column is not indexed, so it scans in throttled page ranges. complete is false
// if leadership was lost during the scan.
func (p *partitions) lastPublished(ctx context.Context, conn *pgx.Conn, day partition, cutoff time.Time) (last time.Time, complete bool, err error) {
	sql := fmt.Sprintf(`/* walrelay:youngest */ SELECT max(%s), pg_relation_size($3::oid) / current_setting('block_size')::bigint FROM %s
WHERE ctid >= format('(%%s,0)', $1::bigint)::tid AND ctid < format('(%%s,0)', $2::bigint)::tid`, postgres.Ident(p.outbox.Columns.PublishedAt), day.table.SQL())
	for page, pages := int64(0), int64(1); page < pages; page += maxPages {
		if !p.isLeader() {
			return last, false, nil
		}

		began := time.Now()
		var at *time.Time
		err := postgres.Prepared(ctx, conn, sql, page, page+maxPages, day.oid).Scan(&at, &pages)
		if err != nil {
			return last, false, err
		}
		if at != nil && at.After(last) {
			last = *at
			if last.After(cutoff) {
				return last, true, nil
			}
		}

		if page+maxPages < pages {
			if err := throttle(ctx, began); err != nil {
				return last, false, err
			}
		}
	}
	return last, true, nil
}

// dropLocked locks the table, checks again for pending rows, and drops the partition. PostgreSQL
// does not allow the less intrusive DETACH PARTITION CONCURRENTLY with a DEFAULT partition.
//
// The second check is needed because a long transaction may commit a row into the partition after
// the first. If it has already inserted, the lock waits for its commit and the check sees the row.
// If it inserts later, its row goes to the DEFAULT partition.
//
// A row that is published between the two checks is dropped early, but it is on Kafka.
func (p *partitions) dropLocked(ctx context.Context, conn *pgx.Conn, l *layout, day partition) (removed bool, err error) {
	// Lock the parent first, as other statements do, to avoid deadlocks.
	tables := "ONLY " + p.outbox.Table.SQL() + ", ONLY " + day.table.SQL()
	if l.defaultPartition != nil {
		tables += ", ONLY " + l.defaultPartition.SQL()
	}

	sql := strings.NewReplacer("{limit}", lockTimeout, "{tables}", tables, "{day}", day.table.SQL(), "{literal}", postgres.Literal(day.table.SQL()),
		"{oid}", fmt.Sprint(day.oid), "{parent}", fmt.Sprint(l.oid)+p.outbox.GuardSQL("AND"), "{published}", p.published).Replace(dropSQL)
	if _, err := postgres.QuerySimple(ctx, conn.PgConn(), sql); err != nil {
		return false, err
	}

	err = postgres.Prepared(ctx, conn, "/* walrelay:dropped */ SELECT NOT EXISTS (SELECT FROM pg_class WHERE oid = $1)", day.oid).Scan(&removed)
	return removed, err
}

// dropSQL runs as one transaction. Under the lock, it verifies that the partition is still attached
// and has the expected OID: an operator may have detached it in order to keep it.
const dropSQL = `/* walrelay:drop-day */
SET LOCAL lock_timeout = '{limit}'; SET LOCAL statement_timeout = '{limit}';
DO $walrelay$ BEGIN
	LOCK TABLE {tables} IN ACCESS EXCLUSIVE MODE;
	IF EXISTS (SELECT FROM pg_inherits WHERE inhrelid = {oid} AND inhparent = {parent} AND inhrelid = {literal}::regclass)
		AND NOT EXISTS (SELECT FROM {day} o WHERE ({published}) IS NOT TRUE) THEN
		PERFORM ` + searchpath.SetUserSQL + `;
		DROP TABLE {day};
	END IF;
END $walrelay$`
