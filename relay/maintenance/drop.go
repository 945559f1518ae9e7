package maintenance

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/logonce"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
)

// rescanInterval is the time between the scans of a partition with a row that is neither pending nor published.
const rescanInterval = time.Hour

// expired caches facts about a partition whose day ended before the retention period.
type expired struct {
	due    time.Time // the partition is not checked again before this time
	unsent bool      // the last scan has found an unsent row
	large  bool      // reading all rows under the lock has timed out
	logged logonce.Messages
}

// drop drops expired partitions, oldest first. It keeps the last one, without which the table would no longer count as daily.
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
		if !p.isLeader() || len(l.days) == 1 {
			return nil
		}
		if err := p.dropping.postponed(l.now); err != nil {
			return err
		}

		removed, err := p.dropIfExpired(ctx, conn, l, day)
		switch {
		case postgres.IsTimeout(err):
			p.log.Debug("partition is in use; the drop will be retried", "partition", day.table, "error", err)
			return p.dropping.add(l.now, p.explainDropTimeout(day, err)) // dropping any other partition needs the same lock on the parent table
		case postgres.IsPermissionDenied(err):
			return &postgres.FatalError{Reason: fmt.Sprintf("role %q may not drop partition %s", l.owner, day.table),
				Remedy: postgres.ShowSQL("ALTER TABLE %s OWNER TO %s", day.table.SQL(), postgres.Ident(l.owner)), Err: err}
		case err != nil:
			return fmt.Errorf("drop partition %s: %w", day.table, err)
		case removed:
			delete(l.days, day.table.Name)
			p.dropping = timeouts{}
			p.dropped.Inc()
			p.log.Info("dropped a partition", "partition", day.table)
		}
	}

	return nil
}

func (p *partitions) explainDropTimeout(day partition, err error) error {
	if postgres.IsLockTimeout(err) {
		return p.inUseError("drop partition "+day.table.String(), err)
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("cannot drop partition %s, because checking it for unpublished rows takes too long", day.table),
		Remedy: "create the index on pending rows if " + p.outbox.Command("doctor") + " reports it as missing, and run:" +
			postgres.ShowSQL("VACUUM ANALYZE %s", day.table.SQL()),
		Err: err,
	}
}

// dropIfExpired drops a partition if all its rows were published before the retention period.
func (p *partitions) dropIfExpired(ctx context.Context, conn *pgx.Conn, l *layout, day partition) (removed bool, err error) {
	known := p.expired[day.oid]
	if l.now.Before(known.due) {
		return false, nil
	}
	known.unsent = false

	var pending bool // the scan would find such a row too, but without an index
	sql := fmt.Sprintf("/* walrelay:waiting */ SELECT EXISTS (SELECT FROM %s o WHERE %s)", day.table.SQL(), p.rows.pending)
	if err := postgres.Prepared(ctx, conn, sql).Scan(&pending); err != nil {
		return false, err
	}
	if pending {
		p.logUnpublished(day)
		return false, nil
	}

	// After a timeout, wait for the open transactions. A scan would miss their rows, and be wasted while they hold the lock.
	if p.dropping.last != nil {
		if err := p.awaitLock(ctx, conn, l, day); err != nil {
			return false, err
		}
	}

	found, err := p.scan(ctx, conn, day)
	switch {
	case err != nil || found.interrupted:
		return false, err
	case found.unsent:
		known.unsent = true
		known.due = l.now.Add(rescanInterval)
		return false, p.empty(ctx, conn, l, day)
	case found.unpublished:
		known.due = l.now.Add(rescanInterval)
		p.logUnpublished(day)
		return false, nil
	case found.recent != nil:
		known.due = found.recent.Add(p.keep)
		return false, nil
	}

	if known.large {
		if err := p.shrink(ctx, conn, l, day); err != nil {
			return false, err
		}
	}

	removed, err = p.dropLocked(ctx, conn, l, day, found.recheck)
	if p.rows.hasStatus && postgres.IsTimeout(err) && !postgres.IsLockTimeout(err) {
		known.large = true
	}
	return removed, err
}

// shrink deletes the rows of a partition that is too large to read under the lock, and frees their pages.
func (p *partitions) shrink(ctx context.Context, conn *pgx.Conn, l *layout, day partition) error {
	if err := p.empty(ctx, conn, l, day); err != nil {
		return err
	}

	_, err := postgres.QuerySimple(ctx, conn.PgConn(), "/* walrelay:vacuum */ VACUUM (TRUNCATE, SKIP_LOCKED) "+day.table.SQL())
	if postgres.IsTimeout(err) { // autovacuum has no time limit, and shortens the next attempt
		return nil
	}
	return err
}

func (p *partitions) logUnpublished(day partition) {
	p.expired[day.oid].logged.Info(p.log, "keeping an expired partition: it has unpublished rows", "partition", day.table)
}

// dropLocked locks the table, checks again for pending rows, and drops the partition. PostgreSQL
// does not allow the less intrusive DETACH PARTITION CONCURRENTLY with a DEFAULT partition.
//
// The second check is needed because a long transaction may commit a row into the partition after
// the first. If it has already inserted, the lock waits for its commit and the check sees the row.
// If it inserts later, its row goes to the DEFAULT partition.
//
// The second check finds the pending rows by their index, and reads the rows of scanResult.recheck. If the table has a
// status, those are all rows, so a large partition must shrink first.
//
// A row that is published between the two checks is dropped early, but it is on Kafka.
func (p *partitions) dropLocked(ctx context.Context, conn *pgx.Conn, l *layout, day partition, recheck string) (removed bool, err error) {
	sql := strings.NewReplacer("{wait}", lockWait, "{limit}", lockTimeout, "{tables}", p.lockedTablesSQL(l, day), "{day}", day.table.SQL(),
		"{literal}", postgres.Literal(day.table.SQL()), "{oid}", fmt.Sprint(day.oid), "{parent}", fmt.Sprint(l.oid)+p.outbox.GuardSQL("AND"),
		"{pending}", p.rows.pending, "{recheck}", recheck, "{published}", p.rows.published).Replace(dropSQL)
	if _, err := postgres.QuerySimple(ctx, conn.PgConn(), sql); err != nil {
		return false, err
	}

	err = postgres.Prepared(ctx, conn, "/* walrelay:dropped */ SELECT NOT EXISTS (SELECT FROM pg_class WHERE oid = $1)", day.oid).Scan(&removed)
	return removed, err
}

// awaitLock takes the locks of a drop, and releases them at once.
func (p *partitions) awaitLock(ctx context.Context, conn *pgx.Conn, l *layout, day partition) error {
	_, err := postgres.QuerySimple(ctx, conn.PgConn(), fmt.Sprintf(
		"/* walrelay:await-lock */ SET LOCAL lock_timeout = '%s'; SET LOCAL statement_timeout = '%s'; LOCK TABLE %s IN ACCESS EXCLUSIVE MODE",
		lockWait, lockTimeout, p.lockedTablesSQL(l, day)))
	return err
}

// lockedTablesSQL lists the tables that a drop locks. The parent comes first, as in other statements, to avoid deadlocks.
func (p *partitions) lockedTablesSQL(l *layout, day partition) string {
	tables := "ONLY " + p.outbox.Table.SQL() + ", ONLY " + day.table.SQL()
	if l.defaultPartition != nil {
		tables += ", ONLY " + l.defaultPartition.SQL()
	}
	return tables
}

// dropSQL runs as one transaction. Under the lock, it verifies that the partition is still attached
// and has the expected OID: an operator may have detached it in order to keep it.
// lock_timeout applies to each lock, so several short waits can end in the statement's timeout, which would look like a slow check.
const dropSQL = `/* walrelay:drop-day */
SET LOCAL lock_timeout = '{wait}'; SET LOCAL statement_timeout = '{limit}';
DO $walrelay$ BEGIN
	BEGIN
		LOCK TABLE {tables} IN ACCESS EXCLUSIVE MODE;
	EXCEPTION WHEN query_canceled THEN
		RAISE lock_not_available USING MESSAGE = 'canceling statement while waiting for locks';
	END;
	IF EXISTS (SELECT FROM pg_inherits WHERE inhrelid = {oid} AND inhparent = {parent} AND inhrelid = {literal}::regclass)
		AND NOT EXISTS (SELECT FROM {day} o WHERE {pending})
		AND NOT EXISTS (SELECT FROM {day} o WHERE {recheck} AND ({published}) IS NOT TRUE) THEN
		PERFORM ` + searchpath.SetUserSQL + `;
		DROP TABLE {day};
	END IF;
END $walrelay$`
