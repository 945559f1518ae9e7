package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/commalist"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// probeWrites tries the relay's UPDATE or DELETE and rolls it back, as a standby does. A leader proves nothing,
// because it may have other settings.
func (d *database) probeWrites(ctx context.Context) {
	const check = "triggers"
	if d.outbox.AfterPublish == checkpoint.Keep {
		return
	}

	switch run, err := d.probeSettle(ctx); {
	case err != nil:
		text, fix := explain(err)
		d.fail(check, text, d.probeFix(ctx, err, fix)...)
	case run.Inconclusive != nil:
		d.warn(check, "the after-publish UPDATE or DELETE could not be tested on a pending row, and fails on a row that the relay would not change: "+
			run.Inconclusive.Error(), do("if this error can also occur with new rows, run walrelay doctor again while a row is pending, as during walrelay pause"))
	case !run.Tested:
		d.reportUntested(ctx)
	default:
		d.ok(check, "the after-publish UPDATE or DELETE succeeds (tested and rolled back)")
	}
}

// probeSettle makes the session writable for the duration of the probe.
func (d *database) probeSettle(ctx context.Context) (table.DryRun, error) {
	if err := d.readOnly(ctx, false); err != nil {
		return table.DryRun{}, err
	}
	run, err := d.outbox.ProbeSettle(ctx, d.conn, d.server)
	return run, errors.Join(err, d.readOnly(ctx, true))
}

// probeFix returns a specific fix if the probe failed because of a missing replica identity or the
// table's only matching trigger. Otherwise it returns other.
func (d *database) probeFix(ctx context.Context, err error, other []Step) []Step {
	if postgres.HasCode(err, pgerrcode.ObjectNotInPrerequisiteState) {
		return d.replicaIdentityFix(ctx)
	}
	if !postgres.HasCode(err, postgres.ClassPLpgSQL) {
		return other
	}

	// tgtype has the event: 8 is DELETE, 16 is UPDATE (PostgreSQL's pg_trigger.h).
	event := 16
	if d.outbox.AfterPublish == checkpoint.Delete {
		event = 8
	}

	rows, _ := d.conn.Query(ctx, // CollectRows returns the error
		"SELECT tgname::text FROM pg_trigger WHERE tgrelid = $1 AND NOT tgisinternal AND tgenabled <> 'D' AND tgtype::int & $2::int <> 0", d.server.TableOID, event)

	names, qerr := pgx.CollectRows(rows, pgx.RowTo[string])
	if qerr != nil || len(names) != 1 {
		return other
	}

	return []Step{
		sql("ALTER TABLE %s DISABLE TRIGGER %s", d.outbox.Table.SQL(), postgres.Ident(names[0])),
		do("or change the trigger to allow updates of column %s", d.outbox.Columns.PublishedAt),
	}
}

// replicaIdentityFix alters the table and each of its partitions, which do not inherit the property.
func (d *database) replicaIdentityFix(ctx context.Context) (fix []Step) {
	rows, _ := d.conn.Query(ctx, `/* walrelay:leaves */
SELECT relid::text FROM pg_partition_tree($1::oid::regclass) t JOIN pg_class c ON c.oid = t.relid
WHERE t.level > 0 AND c.relkind = 'r' AND c.relreplident <> 'f' ORDER BY 1`, d.server.TableOID)
	partitions, _ := pgx.CollectRows(rows, pgx.RowTo[string]) // after an error, only the table is named
	for _, name := range append([]string{d.outbox.Table.SQL()}, partitions...) {
		fix = append(fix, sql("ALTER TABLE %s REPLICA IDENTITY FULL", name))
	}
	return fix
}

// reportUntested reports that doctor's rolled-back test of the relay's UPDATE or DELETE matched no row, and
// so proved nothing. It warns if the table or a partition has a trigger or rule that could reject the
// statement.
func (d *database) reportUntested(ctx context.Context) {
	const (
		check = "triggers"
		why   = "the table is empty or locked, or the statement was suppressed"
	)

	verb := "UPDATE"
	triggerBit := 16 // pg_trigger.tgtype
	ruleType := "2"  // pg_rewrite.ev_type
	if d.outbox.AfterPublish == checkpoint.Delete {
		verb = "DELETE"
		triggerBit = 8
		ruleType = "4"
	}

	rows, _ := d.conn.Query(ctx, `
WITH RECURSIVE tables(id) AS (SELECT $1::oid UNION SELECT inhrelid FROM pg_inherits, tables WHERE inhparent = id)
SELECT format('trigger %I', tgname) FROM pg_trigger, tables
 WHERE tgrelid = id AND NOT tgisinternal AND tgenabled IN ('O', 'A') AND tgtype::int & $2::int <> 0
UNION SELECT format('rule %I', rulename) FROM pg_rewrite
 WHERE ev_class = $1 AND ev_enabled IN ('O', 'A') AND ev_type::text = $3
ORDER BY 1`, d.server.TableOID, triggerBit, ruleType)

	switch names, err := pgx.CollectRows(rows, pgx.RowTo[string]); { // also returns the query's error
	case err != nil:
		d.warn(check, "cannot list triggers and rules: "+err.Error())
	case len(names) > 0:
		d.warn(check, fmt.Sprintf("%s may reject the relay's %s, which could not be tested: %s", commalist.Join(names, maxListed), verb, why),
			do("run walrelay doctor again when the table has an unlocked row"))
	default:
		d.skip(check, fmt.Sprintf("the relay's %s could not be tested: %s", verb, why))
	}
}

const (
	lockCandidates   = 1000            // pending rows; the relay settles the others, so a locked one is soon among the first
	lockRecheckDelay = 3 * time.Second // far longer than the relay's own locks last
)

// checkRowLocks warns of a lasting lock on a pending row.
func (d *database) checkRowLocks(ctx context.Context) {
	const check = "row locks"
	if d.outbox.AfterPublish == checkpoint.Keep {
		return
	}
	if state.ReadHistory(ctx, d.conn, &d.outbox, d.server) != state.Published {
		return // another publisher may be running, and the probe's lock could make a SKIP LOCKED worker reorder events
	}

	switch lock, err := d.lastingLock(ctx); {
	case postgres.IsRefused(d.conn, err): // other checks report a missing index or privilege, and a locked table
	case err != nil:
		d.warn(check, err.Error())
	case lock != nil:
		d.warn(check, fmt.Sprintf("pending row %s is locked by %s: the relay cannot mark or delete it, which can stop all topics", lock.RowID, lock.HeldBy()),
			fixSteps(lock.Advice())...)
	}
}

// lastingLock returns the first lock that two samples show, or nil.
func (d *database) lastingLock(ctx context.Context) (*slot.RowLock, error) {
	before, err := d.lockedRows(ctx)
	if err != nil {
		return nil, err
	}
	if len(before) == 0 {
		return nil, nil
	}

	if err := timing.Sleep(ctx, lockRecheckDelay); err != nil {
		return nil, err
	}

	after, err := d.lockedRows(ctx)
	for _, id := range after {
		if slices.Contains(before, id) {
			lock, err := slot.FindRowLock(ctx, d.conn, &d.outbox, d.server, id)
			return &lock, err
		}
	}

	return nil, err
}

// lockedRows returns the ids of the first pending rows that are locked. xmax stays set after a lock has ended, so
// it tries to lock such rows, and rolls back.
func (d *database) lockedRows(ctx context.Context) (ids []string, err error) {
	var inUse bool
	err = postgres.Query(ctx, d.conn, `SELECT EXISTS (SELECT FROM pg_locks WHERE mode IN ('RowShareLock', 'RowExclusiveLock')
  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
  AND (relation = $1::oid OR relation IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = $1::oid)))`, d.server.TableOID).Scan(&inUse)
	if err != nil {
		return nil, err
	}
	if !inUse {
		return nil, nil
	}

	if err := d.readOnly(ctx, false); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, d.readOnly(ctx, true)) }()

	result, err := postgres.Probe(ctx, d.conn.PgConn(), "SET LOCAL lock_timeout = 1000", fmt.Sprintf(`SELECT p.id FROM (
  SELECT l.tableoid, l.ctid, l.xmax, l.%[2]s FROM %[1]s l WHERE %[3]s ORDER BY %[4]s LIMIT %[5]d) p (part, tuple, locker, id)
WHERE CASE WHEN p.locker <> '0' THEN NOT EXISTS (SELECT FROM %[1]s o WHERE o.tableoid = p.part AND o.ctid = p.tuple FOR UPDATE SKIP LOCKED) END`,
		d.outbox.Table.SQL(), postgres.Ident(d.outbox.Columns.ID), d.outbox.PendingSQL(d.server), strings.Join(d.server.Model.Order, ", "), lockCandidates))
	if err != nil {
		return nil, fmt.Errorf("look for locked rows: %w", err)
	}

	for _, row := range result.Rows {
		ids = append(ids, string(row[0]))
	}

	return ids, nil
}
