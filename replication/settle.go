package replication

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/panics"
	"walrelay/internal/timing"
	"walrelay/postgres/settle"
	"walrelay/replication/slotlifecycle"
)

const (
	monitorInterval  = 5 * time.Second
	periodicInterval = time.Second // between two calls of runPeriodic
	settleBatch      = 4000        // rows per statement

	// settlePause lets acknowledged rows accumulate. Settling does not affect latency, and one
	// statement per event would cost the database more than the inserts do.
	settlePause = 20 * time.Millisecond

	// Backoff for rows that could not be settled because they are locked or not visible yet.
	retryMin = time.Millisecond
	retryMax = 500 * time.Millisecond

	// never is the time until something that is not scheduled.
	never time.Duration = math.MaxInt64
)

// settling is the part of a session that runs on the settle goroutine. It cannot reach the replication
// connection, the decoder or the window.
type settling struct {
	*scope

	// Shared with the stream goroutine.
	tracker        *checkpoint.Tracker
	resume         *resumeState
	approval       *approval
	overlap        *slotlifecycle.Overlap
	ids            *reusedIDs
	updates        *updateCheck
	firstLive      *atomic.Uint64 // session.firstLive
	replaced       *atomic.Bool   // session.replaced
	trusted        *atomic.Bool   // feedback.trusted
	newColumns     *atomic.Bool   // signals.newColumns
	stopping       func() bool
	interrupt      func()
	requestRestart func(*delivery.RestartError)

	// Owned by the settle goroutine.
	sql       *pgx.Conn
	notified  *bool // an operator request has arrived on sql
	watcher   *slotlifecycle.Watcher
	progress  progress
	pace      settlePace
	distance  distance
	deletions delivery.DeletionCheck
	nextCheck time.Time                // when checkServer is due
	swept     atomic.Pointer[[]string] // the result of the reconciliation scan

	checkRequest atomic.Pointer[chan bool] // see awaitServerCheck
}

// newSettling hands the SQL connection and the slot's watcher over to the settle goroutine of s.
func (su *startup) newSettling(s *session) *settling {
	return &settling{
		scope:          su.scope,
		tracker:        s.tracker,
		resume:         s.resume,
		approval:       &s.approval,
		overlap:        s.overlap,
		ids:            s.ids,
		updates:        &s.updates,
		firstLive:      &s.firstLive,
		trusted:        &s.feedback.trusted,
		newColumns:     &s.signals.newColumns,
		interrupt:      s.interrupt,
		requestRestart: s.requestRestart,
		sql:            su.sql,
		notified:       &su.notified,
		replaced:       &s.replaced,
		stopping:       s.stopping,
		watcher:        su.watcher,
		progress:       newProgress(su.deps.Guarantee),
	}
}

// settleLoop settles acknowledged rows and monitors the server. No other goroutine uses the SQL
// connection while it runs.
func (st *settling) settleLoop(ctx context.Context) error {
	defer st.distance.close()

	pass := &settlePass{
		settler: settle.NewSettler(st.sql, st.outbox.SettleTarget(st.info), st.deps.DeadLetters.Buffer),
		work:    st.tracker.NewWaiter(),
		backoff: retryMin,
	}

	if st.admission.LeavingKeep {
		defer inBackground(ctx, st.markKeptRows)()
	} else if sw := st.newSweep(); sw != nil {
		defer inBackground(ctx, sw.run)()
	}

	periodic := time.NewTicker(periodicInterval)
	defer periodic.Stop()
	if err := st.runPeriodic(ctx); err != nil {
		return err
	}
	if err := st.distance.measure(ctx, st.sql); err != nil {
		return err
	}

	for ctx.Err() == nil {
		if err := st.settleOrWait(ctx, pass, periodic.C); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// settlePass goes through the tracker's unsettled rows in batches, so that locked rows do not hold up those after
// them. It begins again after each wait.
type settlePass struct {
	settler *settle.Settler
	work    *checkpoint.Waiter

	batch    []checkpoint.Pending
	outcomes []settle.Outcome // of batch

	after    uint64        // the last token that this pass has visited
	leftRows bool          // it could not settle some rows
	backoff  time.Duration // the wait before those are tried again
}

// settleOrWait stores the progress if that is due, and then either settles one batch or waits.
func (st *settling) settleOrWait(ctx context.Context, pass *settlePass, periodic <-chan time.Time) error {
	pass.work.Arm() // before the tracker is read, or an acknowledgement in between would wake nobody
	pass.batch = st.tracker.PendingAfter(pass.batch[:0], pass.after, max(st.source.batch, st.distance.batch))
	if err := st.storeBetweenBatches(ctx, pass.batch); err != nil {
		return err
	}

	if batchDue := st.batchDue(pass.batch); batchDue > 0 {
		retryDue := pass.restart()
		return st.idleUntil(ctx, pass.work, periodic, min(batchDue, retryDue, st.progressDue(), st.approvalDue()))
	}

	if err := st.settleBatch(ctx, pass); err != nil {
		return err
	}
	select {
	case <-periodic:
		return st.runPeriodic(ctx)
	default:
		return nil
	}
}

// restart returns to the oldest unsettled row. Its result is the time until the rows that were left are due again, or never.
func (p *settlePass) restart() time.Duration {
	retryDue := never
	if p.leftRows {
		retryDue = p.backoff
		p.backoff = min(2*p.backoff, retryMax)
	}

	p.after = 0
	p.leftRows = false
	return retryDue
}

// inBackground runs f on another goroutine. stop cancels its context and waits for it to return.
func inBackground(ctx context.Context, f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	group.Go(func() { panics.Run(ctx, f) })
	return func() {
		cancel()
		group.Wait()
	}
}

// idleUntil waits for acknowledged rows, for the end of pause, or for the next periodic
// check, which it runs.
func (st *settling) idleUntil(ctx context.Context, work *checkpoint.Waiter, due <-chan time.Time, pause time.Duration) error {
	var timeout <-chan time.Time
	if pause != never {
		timer := time.NewTimer(pause)
		defer timer.Stop()
		timeout = timer.C
	}

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-timeout:
		return nil
	case <-due:
		return st.runPeriodic(ctx)
	case <-work.C:
		if st.tracker.Unsettled() >= st.source.batch || st.approval.pending() {
			return nil
		}
		return timing.Sleep(ctx, st.pace.pause())
	}
}
