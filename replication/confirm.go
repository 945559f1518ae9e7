package replication

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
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

// approval holds the latest LSN that the stream may confirm, and schedules the next. The settle
// goroutine owns it, except for the atomic fields.
type approval struct {
	watermark atomic.Pointer[checkpoint.Watermark] // the last one that was approved
	last      time.Time
	idle      int // consecutive approvals without an event

	// The stream increments requested to get an approval at once.
	requested, served atomic.Int64
	walEnd            atomic.Uint64 // the server's flush LSN after the last approval
}

func (a *approval) pending() bool { return a.served.Load() < a.requested.Load() }

// requestApproval asks the settle goroutine to store the progress now, so that the stream can
// confirm the latest settled LSN.
func (s *session) requestApproval() {
	s.approval.requested.Add(1)
	s.tracker.Wake()
}

// approvalDue returns the time until the next approval, or never.
func (st *settling) approvalDue() time.Duration {
	a := st.approval
	now := st.tracker.Watermark()
	approved := *a.watermark.Load()
	interval := approveInterval
	switch {
	case a.pending():
		return 0
	case now == approved:
		return never
	case !now.SameRows(approved):
		if st.confirmsLazily() {
			interval = max(interval, min(lazyApproveInterval, st.source.cfg.StatusInterval))
		}
	case a.idle < quickIdleApprovals:
		interval = max(interval, st.source.cfg.StatusInterval)
	default:
		interval = max(monitorInterval, st.source.cfg.StatusInterval)
	}
	return max(0, time.Until(a.last.Add(interval)))
}

// confirmsLazily reports whether a later confirmation adds no duplicates, because walrelay_state shows
// every settled row as published. Deleted rows are an exception: after a fallback to polling, they are
// published again unless they were confirmed.
func (st *settling) confirmsLazily() bool {
	_, unsettled := st.tracker.SettledPosition()
	return st.defersSettling() && unsettled <= st.progress.covered && !st.source.deletes() && !st.source.lifecycle.WALOnly()
}

// approve allows the stream to confirm the latest settled LSN, after storing it and checking that
// the relay is not a synchronous standby. It does nothing until approvalDue returns 0.
func (st *settling) approve(ctx context.Context, conn *pgx.Conn) error {
	if st.approvalDue() != 0 {
		return nil
	}

	a := st.approval
	request := a.requested.Load()

	// storeProgress may commit asynchronously. The synchronous commit of Record below then
	// flushes both writes to disk.
	flush := a.pending() && st.tracker.Unpersisted() > 0
	if flush {
		if err := st.storeProgress(ctx, conn, true); err != nil {
			return err
		}
	}

	watermark := st.tracker.Watermark()
	if err := st.storeIgnored(ctx, conn); err != nil {
		return err
	}

	a.idle++
	if !watermark.SameRows(*a.watermark.Load()) {
		a.idle = 0
	}
	if flush || a.idle == 0 || watermark.LSN > st.watcher.Limit() {
		if err := st.watcher.Record(ctx, conn, watermark.LSN); err != nil {
			return err
		}
	}

	walEnd, err := checkStandbys(ctx, conn)
	if err != nil {
		return err
	}

	if !st.admission.HasState || watermark.LSN <= st.watcher.Limit() { // otherwise walrelay_state is locked
		st.overlap.Confirming(watermark.LSN)
		a.watermark.Store(&watermark)
	}
	a.last = time.Now()
	a.walEnd.Store(uint64(walEnd))
	a.served.Store(request)
	st.interrupt()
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
