package replication

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/replication/reconcile"
	"walrelay/replication/reread"
	"walrelay/replication/slotlifecycle"
)

const monitorInterval = 5 * time.Second // between two calls of checkServer

// serverWatch runs the checks of a streaming session. A check ends the session by returning an error, or lets it drain first
// with control.requestRestart.
type serverWatch struct {
	env       *env
	sql       *pgx.Conn
	control   *control
	tracker   *checkpoint.Tracker
	approval  *approval
	observed  *observed
	overlap   *slotlifecycle.Overlap
	ids       *reusedIDs
	watcher   *slotlifecycle.Watcher
	habit     *reread.HabitStore
	sample    reread.SampleCheck
	sharedIDs *sharedIDCheck
	scans     *reconcile.Memory
	requests  *reconcile.Requests
	notified  *bool // an operator request has arrived on sql
	unclaimed bool  // see resumeState

	deletions delivery.DeletionCheck
	nextCheck time.Time // when checkServer is due
}

// check checks the server if that is due, and acts on the result of the reconciliation scan.
// The check comes first, because a WAL gap may be why rows were missed.
func (w *serverWatch) check(ctx context.Context) error {
	if w.env.deps.DeadLetters.Diversion.Outdated() {
		w.control.requestRestart(delivery.ErrDiversionOutdated)
	}

	missed := w.requests.Missed.Load()
	request := w.requests.Check.Swap(nil)
	if now := time.Now(); missed != nil || request != nil || *w.notified || !now.Before(w.nextCheck) {
		w.nextCheck = now.Add(monitorInterval)
		if err := w.checkServer(ctx); err != nil {
			return err
		}
	}

	if request != nil {
		*request <- w.approval.trusted.Load()
	}

	if err := w.habit.Store(ctx, w.sql); err != nil {
		return err
	}
	if err := w.deletions.Run(ctx, w.sql, w.env.outbox, w.env.deps.DeadLetters); err != nil {
		return err
	}

	if w.deletions.Found {
		w.control.requestRestart(delivery.ErrDeadLettersDeleted)
	}
	if missed != nil && !w.control.stopping() { // a stopping relay begins no session that could publish them
		return w.publishMissed(*missed)
	}

	return nil
}

// checkServer reads the state of the slot and publication, and returns an error if streaming must
// end. If a lock on the table prevents the check, the publication may be omitting rows unnoticed,
// so the LSNs of keepalives are not confirmed until a later check succeeds.
func (w *serverWatch) checkServer(ctx context.Context) error {
	status, err := w.watcher.Status(ctx, w.sql)
	if postgres.IsLockTimeout(err) {
		w.approval.trusted.Store(false)
		return nil
	}
	if err != nil {
		return err
	}

	if err := slot.CheckStandbys(status); err != nil {
		return err
	}
	if err := w.watcher.CheckPublication(ctx, w.sql, status, func() { w.approval.trusted.Store(false) }); err != nil {
		return err
	}

	if w.env.outbox.Shard.Whole() && status.RowFilter != w.env.info.Definition.Filter { // CheckPublication covers shards
		return errFilterChanged
	}

	if status.ActivePID != w.env.origin.pid {
		// Our walsender no longer has the slot. If it still holds the advisory lock, it has only
		// hit a decoding error, and the session continues to settle the events before that error.
		if table, err := leader.LockedTable(ctx, w.sql, w.env.origin.pid, 0); table == "" {
			return errors.Join(errWalsender, err)
		}
	}

	if !w.control.stopping() { // the disk guard would only cut the drain short: a stopping relay drops no slot
		if err := w.watcher.CheckRetention(ctx, w.sql, status, w.tracker.Confirmable()); err != nil {
			return err
		}
	}

	w.approval.trusted.Store(true)
	if mayReturn(w.env.origin.protocol1Until, status) {
		w.control.requestRestart(errToProtocol2)
	}
	if *w.notified {
		*w.notified = false
		w.control.requestRestart(delivery.ErrOperatorRequest)
	}

	dropped := w.env.admission.DeadLetterOID != 0 && status.DeadLetterOID != w.env.admission.DeadLetterOID
	if dropped || w.env.deps.DeadLetters.Rows() > 0 { // an idle relay runs no further statement
		if err := w.env.deps.Tables.Check(ctx, w.sql); err != nil {
			return err
		}
	}

	if err := w.ids.observe(ctx, w.sql); err != nil {
		return err
	}
	if err := w.checkColumns(ctx); err != nil {
		return err
	}

	w.sample.Request()
	return w.restartIfClaimable(ctx)
}

// checkColumns restarts a session with messages after an ALTER TABLE that no message has revealed, such as a
// new column with a default.
func (w *serverWatch) checkColumns(ctx context.Context) error {
	if w.env.outbox.MessagePrefix == "" {
		return nil
	}

	same, err := w.env.info.HasSameColumns(ctx, w.sql)
	if err == nil && !same {
		w.control.requestRestart(delivery.ErrColumnsChanged)
	}
	return err
}

// restartIfClaimable ends a session that could not claim the progress row, once that is possible.
// A claim needs the connection that holds the advisory lock, which is busy streaming.
func (w *serverWatch) restartIfClaimable(ctx context.Context) error {
	if !w.unclaimed {
		return nil
	}

	unlocked, err := state.ProgressOf(w.env.outbox).Unlocked(ctx, w.sql)
	if unlocked {
		w.control.requestRestart(delivery.ErrStateUnlocked)
	}
	return err
}

// publishMissed returns the error that ends the session, so that the next one publishes the rows.
func (w *serverWatch) publishMissed(missed []string) error {
	w.scans.Missed = missed
	w.env.metrics.swept.Add(float64(len(missed)))
	w.env.log.Warn("rows were not in the stream: they are published from the table, late", "rows", len(missed), "first_row", missed[0],
		"possible_cause", "the publication, the slot or published_at was changed by hand, or a partition was attached")
	return ErrMissed
}

// beforeBatch runs the checks that need the rows as they are before they are settled.
func (w *serverWatch) beforeBatch(ctx context.Context, batch []checkpoint.Pending) error {
	if w.observed.newColumns.Load() && hasDeadLetters(batch) {
		return delivery.ErrColumnsChanged // a dead letter copies only the columns that the session knows
	}

	if err := w.sample.Compare(ctx, w.sql); err != nil {
		return err
	}
	return w.sharedIDs.run(ctx, w.env, w.sql, batch)
}

// afterBatch ends the session at once if rows would be blocked by a dead letter that no longer exists.
func (w *serverWatch) afterBatch() error {
	if !w.env.deps.DeadLetters.Buffer.Stale() {
		return nil
	}
	w.overlap.StopResending()
	return delivery.ErrBlockedKeysStale
}

// sharedIDCheck outlives sessions. After it has reported rows, it runs no query for a minute.
type sharedIDCheck struct{ reported time.Time }

// run logs an error if settling these rows would also settle others with the same keys. The stream delivers those
// too, so it continues. Polling would take them for published if it took over before that.
func (c *sharedIDCheck) run(ctx context.Context, e *env, conn *pgx.Conn, rows []checkpoint.Pending) error {
	if e.info.HasUniqueKeys() || !e.settles() || time.Since(c.reported) < time.Minute {
		return nil
	}

	err := e.outbox.CheckRowsUnique(ctx, conn, e.info, rows)
	if shared, ok := errors.AsType[*table.SharedIDError](err); ok {
		c.reported = time.Now()
		e.log.Error("several pending rows have the same row id: the stream publishes them all, but a lost slot or a change to polling could lose them",
			"reason", shared.Problem, "remedy", shared.Remedy)
		return nil
	}
	if postgres.IsRefused(conn, err) {
		return nil
	}

	return err
}
