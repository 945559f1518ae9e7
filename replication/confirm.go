package replication

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/slot"
)

// The stream reports an LSN to PostgreSQL only after the settle goroutine has approved it, which
// takes two steps.
//
// First it stores the LSN in walrelay_state. If the slot is later found past the stored LSN,
// someone else has moved it and events may be missing.
//
// Then it checks that synchronous_standby_names does not match the relay. Otherwise PostgreSQL
// could take the report for that of a replica and release a commit that waits for one.

const (
	// approveInterval limits the writes to walrelay_state while events flow.
	approveInterval = 100 * time.Millisecond

	// lazyApproveInterval applies instead if a confirmation only frees WAL; see confirmsLazily.
	lazyApproveInterval = time.Second

	// After quickIdleApprovals consecutive approvals without an event, the outbox counts as idle,
	// and an LSN is approved only once per monitorInterval.
	quickIdleApprovals = 3
)

// approvalDue returns the time until the next approval, or never.
func (l *ledger) approvalDue() time.Duration {
	a := l.approval
	now := l.tracker.Watermark()
	approved := *a.watermark.Load()
	interval := approveInterval
	switch {
	case a.pending():
		return 0
	case now == approved:
		return never
	case !now.SameRows(approved):
		if l.confirmsLazily() {
			interval = max(interval, min(lazyApproveInterval, l.env.statusInterval))
		}
	case l.idleApprovals < quickIdleApprovals:
		interval = max(interval, l.env.statusInterval)
	default:
		interval = max(monitorInterval, l.env.statusInterval)
	}
	return max(0, time.Until(l.lastApproval.Add(interval)))
}

// confirmsLazily reports whether a later confirmation adds no duplicates, because walrelay_state shows
// every settled row as published. Deleted rows are an exception: after a fallback to polling, they are
// published again unless they were confirmed.
func (l *ledger) confirmsLazily() bool {
	_, unsettled := l.tracker.SettledPosition()
	return l.env.defersSettling() && unsettled <= l.progress.covered && !l.env.deletes() && !l.lifecycle.Deletes.WALOnly()
}

// approve allows the stream to confirm the latest settled LSN, after storing it and checking that
// the relay is not a synchronous standby. It does nothing until approvalDue returns 0.
func (l *ledger) approve(ctx context.Context, conn *pgx.Conn) error {
	if l.approvalDue() != 0 {
		return nil
	}

	a := l.approval
	request := a.requested.Load()

	// storeProgress may commit asynchronously. The synchronous commit of Record below then
	// flushes both writes to disk.
	flush := a.pending() && l.tracker.Unpersisted() > 0
	if flush {
		if err := l.storeProgress(ctx, conn); err != nil {
			return err
		}
	}

	watermark := l.tracker.Watermark()
	if err := l.storeFindings(ctx, conn); err != nil {
		return err
	}

	l.idleApprovals++
	if !watermark.SameRows(*a.watermark.Load()) {
		l.idleApprovals = 0
	}
	if flush || l.idleApprovals == 0 || watermark.LSN > l.watcher.Limit() {
		if err := l.watcher.Record(ctx, conn, watermark.LSN); err != nil {
			return err
		}
	}

	walEnd, err := checkStandbys(ctx, conn)
	if err != nil {
		return err
	}

	if !l.env.admission.HasState || watermark.LSN <= l.watcher.Limit() { // otherwise walrelay_state is locked
		l.overlap.Confirming(watermark.LSN)
		a.watermark.Store(&watermark)
	}
	l.lastApproval = time.Now()
	a.walEnd.Store(uint64(walEnd))
	a.served.Store(request)
	l.control.interrupt()
	return nil
}

// checkStandbys fails if the relay is a synchronous standby. It also returns the server's flush LSN, which saves a query.
func checkStandbys(ctx context.Context, conn *pgx.Conn) (pglogrepl.LSN, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	const sql = "/* walrelay:standbys */ SELECT current_setting('synchronous_standby_names'), pg_current_wal_flush_lsn()"
	var status slot.Status
	if err := conn.QueryRow(ctx, sql).Scan(&status.Standbys, &status.Current); err != nil {
		return 0, fmt.Errorf("read synchronous_standby_names: %w", err)
	}
	return status.Current, slot.CheckStandbys(status)
}
