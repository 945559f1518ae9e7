package replication

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/base/panics"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/engine/handover"
	"walrelay/internal/store/leader"
	"walrelay/internal/store/slot"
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
)

// settling is the part of a session that runs on the settle goroutine. It cannot reach the replication
// connection, the decoder or the window.
type settling struct {
	*scope

	// Shared with the stream goroutine.
	tracker        *checkpoint.Tracker
	resume         *resumeState
	approval       *approval
	overlap        *handover.Overlap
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
	watcher   *handover.Watcher
	progress  progress
	pace      settlePace
	distance  distance
	deletions delivery.DeletionCheck
	nextCheck time.Time                // when checkServer is due
	swept     atomic.Pointer[[]string] // the result of the reconciliation scan

	checkRequest atomic.Pointer[chan bool] // see awaitServerCheck
}

// newSettling hands the SQL connection and the slot's watcher over to the settle goroutine of s.
func (x *startup) newSettling(s *session) *settling {
	return &settling{
		scope: x.scope, tracker: s.tracker, resume: s.resume, approval: &s.approval, overlap: s.overlap, ids: s.ids, updates: &s.updates,
		firstLive: &s.firstLive, trusted: &s.feedback.trusted, newColumns: &s.signals.newColumns, interrupt: s.interrupt, requestRestart: s.requestRestart,
		sql: x.sql, notified: &x.notified, replaced: &s.replaced, stopping: s.stopping, watcher: x.watcher, progress: newProgress(x.shared.Guarantee),
	}
}

// settleLoop settles acknowledged rows and monitors the server. No other goroutine uses the SQL
// connection while it runs.
func (x *settling) settleLoop(ctx context.Context) error {
	settler := checkpoint.NewSettler(x.sql, x.outbox.SettleTarget(x.info), x.shared.DeadLetters.Buffer)
	defer x.distance.close()
	work := x.tracker.NewWaiter()
	if x.admission.LeavingKeep {
		defer inBackground(ctx, x.markKeptRows)()
	} else if w := x.newSweep(); w != nil {
		defer inBackground(ctx, w.run)()
	}
	due := time.NewTicker(periodicInterval)
	defer due.Stop()
	if err := x.runPeriodic(ctx); err != nil {
		return err
	}
	if err := x.distance.measure(ctx, x.sql); err != nil {
		return err
	}
	var (
		pending  []checkpoint.Pending
		outcomes []checkpoint.Outcome
		after    uint64 // last token visited in this pass over the pending rows
		left     bool   // this pass has left rows unsettled
		backoff  = retryMin
	)
	for ctx.Err() == nil {
		work.Arm()
		pending = x.tracker.PendingAfter(pending[:0], after, max(x.source.batch, x.distance.batch))
		if err := x.storeBetweenBatches(ctx, pending); err != nil {
			return err
		}
		if wait := x.batchDue(pending); len(pending) == 0 || wait > 0 {
			pause := x.progressDue()
			if approval := x.approvalDue(); pause < 0 || approval >= 0 && approval < pause {
				pause = approval
			}
			if wait > 0 && (pause < 0 || wait < pause) {
				pause = wait
			}
			if left {
				if pause < 0 || backoff < pause {
					pause = backoff
				}
				backoff = min(2*backoff, retryMax)
			}
			if err := x.idleUntil(ctx, work, due.C, pause); err != nil {
				return err
			}
			after, left = 0, false
			continue
		}
		x.beginBatch(len(pending))
		if x.newColumns.Load() && hasDeadLetters(pending) {
			return delivery.ErrColumnsChanged // a dead letter copies only the columns that the session knows
		}
		if err := x.updates.compare(ctx, x.sql, x.source, x.info); err != nil {
			return err
		}
		if err := x.reportSharedIDs(ctx, pending); err != nil {
			return err
		}
		err := x.recordPublished(ctx, pending[len(pending)-1].Token)
		if err != nil {
			return err
		}
		if err := x.recordDeleted(ctx, pending); err != nil {
			return err
		}
		err = x.runBatch(ctx, pending, func() (err error) {
			limit, done := postgres.WithTimeout(ctx)
			defer done()
			outcomes, err = settler.Settle(limit, pending, outcomes[:0])
			return err
		})
		if err != nil {
			return fmt.Errorf("mark or delete %d published rows: %w", len(pending), err)
		}
		if slices.Contains(outcomes, checkpoint.Removed) { // a missing row may mean that the id sequence was restarted
			if err := x.ids.observe(ctx, x.sql); err != nil {
				return err
			}
		}
		abandoned := x.abandonInvisible(pending, outcomes)
		n, err := x.applyOutcomes(pending, outcomes)
		if err != nil {
			return err
		}
		if err := x.watcher.StoreDeletes(ctx, x.sql); err != nil {
			return err
		}
		if x.shared.DeadLetters.Buffer.Stale() {
			x.overlap.StopResending()
			return delivery.ErrBlockedKeysStale // restart now, or rows would be blocked by a dead letter that no longer exists
		}
		if n > 0 {
			backoff = retryMin
		}
		left = left || n < len(pending)
		after = pending[len(pending)-1].Token
		if abandoned { // those rows must not defer the later ones of their keys
			settler.Reset()
			after = 0
		}
		select {
		case <-due.C:
			if err := x.runPeriodic(ctx); err != nil {
				return err
			}
		default:
		}
	}
	return ctx.Err()
}

func hasDeadLetters(rows []checkpoint.Pending) bool {
	return slices.ContainsFunc(rows, func(p checkpoint.Pending) bool { return p.Parked })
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

// runPeriodic checks the server if that is due, and acts on the result of the reconciliation scan.
// The check comes first, because a WAL gap may be why rows were missed.
func (x *settling) runPeriodic(ctx context.Context) error {
	if x.shared.DeadLetters.Diversion.Outdated() {
		x.requestRestart(delivery.ErrDiversionOutdated)
	}
	missed, request := x.swept.Load(), x.checkRequest.Swap(nil)
	if now := time.Now(); missed != nil || request != nil || *x.notified || !now.Before(x.nextCheck) {
		x.nextCheck = now.Add(monitorInterval)
		if err := x.checkServer(ctx); err != nil {
			return err
		}
	}
	if request != nil {
		*request <- x.trusted.Load()
	}
	if err := x.deletions.Run(ctx, x.sql, x.outbox, x.shared.DeadLetters); err != nil {
		return err
	}
	if x.deletions.Found {
		x.requestRestart(delivery.ErrDeadLettersDeleted)
	}
	if missed != nil && !x.stopping() { // a stopping relay begins no session that could publish them
		return x.publishMissed(*missed)
	}
	return nil
}

// idleUntil waits for acknowledged rows, for pause unless it is negative, or for the next periodic
// check, which it runs.
func (x *settling) idleUntil(ctx context.Context, work *checkpoint.Waiter, due <-chan time.Time, pause time.Duration) error {
	var timeout <-chan time.Time
	if pause >= 0 {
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
		return x.runPeriodic(ctx)
	case <-work.C:
		if x.tracker.Unsettled() >= x.source.batch || x.approval.pending() {
			return nil
		}
		return postgres.Sleep(ctx, x.pace.pause())
	}
}

// abandonInvisible counts as settled the inherited rows whose commits PostgreSQL may have lost, and
// reports whether there were any. settleList could not tell them from locked rows, if the table or
// an earlier row of their key was locked or not visible.
func (x *settling) abandonInvisible(pending []checkpoint.Pending, outcomes []checkpoint.Outcome) (abandoned bool) {
	if x.resume.awaitsCommits {
		return false
	}
	inherited := uint64(len(x.resume.record.Unsettled)) // they have the first tokens
	for i := 0; i < len(pending) && pending[i].Token <= inherited; i++ {
		if outcomes[i] == checkpoint.Invisible {
			outcomes[i], abandoned = checkpoint.Marked, true
		}
	}
	return abandoned
}

// applyOutcomes passes the outcomes to the tracker and returns the number of settled rows.
func (x *settling) applyOutcomes(pending []checkpoint.Pending, outcomes []checkpoint.Outcome) (settled int, err error) {
	fresh, deleted := x.firstLive.Load(), false
	for i, p := range pending {
		if outcomes[i] == checkpoint.RowGone {
			if oldest, _ := x.tracker.Oldest(); oldest != p.Row {
				continue // halt only at the oldest row: advancing the slot past it skips earlier rows too
			}
			if first := x.tracker.Pending(nil, 1); len(first) > 0 && first[0].Token < p.Token {
				continue // it would also leave this published row pending
			}
		}
		isFresh := fresh != 0 && p.Token >= fresh
		// A missing row shows that the application deletes rows. One that predates this session may instead have
		// been deleted by an earlier session with RELAY_AFTER_PUBLISH=delete, or have vanished with its table.
		deleted = deleted || outcomes[i] == checkpoint.Removed && (isFresh || !x.source.deletes() && !x.replaced.Load())
		done, err := x.shared.HandleOutcome(p, outcomes[i], isFresh)
		if err != nil {
			return settled, err
		}
		if !done {
			if p.Parked && x.defersSettling() && !x.shared.DeadLetters.Buffer.Contains(p.Row) {
				x.tracker.DeadLetterWritten(p.Token) // the next progress replaces the position of the last dead letter, so it must pass this row
			}
			continue
		}
		if err := x.tracker.Settled(p.Token); err != nil {
			return settled, err
		}
		settled++
	}
	x.source.keeper.ObserveDeletes(deleted)
	x.shared.Metrics.Settled.Add(float64(settled))
	return settled, nil
}

// checkServer reads the state of the slot and publication, and returns an error if streaming must
// end. If a lock on the table prevents the check, the publication may be omitting rows unnoticed,
// so the LSNs of keepalives are not confirmed until a later check succeeds.
func (x *settling) checkServer(ctx context.Context) error {
	w, err := x.watcher.Status(ctx, x.sql)
	if postgres.IsLockTimeout(err) {
		x.trusted.Store(false)
		return nil
	}
	if err != nil {
		return err
	}
	if err := slot.CheckStandbys(w); err != nil {
		return err
	}
	if err := x.watcher.CheckPublication(ctx, x.sql, w, func() { x.trusted.Store(false) }); err != nil {
		return err
	}
	if x.outbox.Shard.Whole() && w.RowFilter != x.info.Definition.Filter { // CheckPublication covers shards
		return errFilterChanged
	}
	if w.ActivePID != x.origin.pid {
		// Our walsender no longer has the slot. If it still holds the advisory lock, it has only
		// hit a decoding error, and the session continues to settle the events before that error.
		if table, err := leader.LockedTable(ctx, x.sql, x.origin.pid, 0); table == "" {
			return errors.Join(errWalsender, err)
		}
	}
	if !x.stopping() { // the disk guard would only cut the drain short: a stopping relay drops no slot
		if err := x.watcher.CheckRetention(ctx, x.sql, w, x.tracker.Confirmable()); err != nil {
			return err
		}
	}
	x.trusted.Store(true)
	if mayReturn(x.origin.protocol1Until, w) {
		x.requestRestart(errToProtocol2)
	}
	if *x.notified {
		*x.notified = false
		x.requestRestart(delivery.ErrOperatorRequest)
	}
	if x.shared.DeadLetters.Rows() > 0 { // otherwise a dropped dead-letter table loses nothing; the next write detects it
		if err := x.shared.Tables.Check(ctx, x.sql); err != nil {
			return err
		}
	}
	if err := x.ids.observe(ctx, x.sql); err != nil {
		return err
	}
	if err := x.checkColumns(ctx); err != nil {
		return err
	}
	x.updates.wanted.Store(true)
	return x.restartIfClaimable(ctx)
}
