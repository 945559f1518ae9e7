package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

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
