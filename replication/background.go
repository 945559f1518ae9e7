package replication

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
)

// After a batch of dead letters, the stream runs for as long as the batch took, within these bounds.
const (
	minRetryPause = 10 * time.Millisecond
	maxRetryPause = 500 * time.Millisecond
)

// maxRetryDelay limits how long the first step waits for the stream to catch up.
const maxRetryDelay = 3 * time.Second

// retrySchedule schedules the steps of a delivery.BackgroundRetry on the stream goroutine.
type retrySchedule struct {
	step  func(delivery.RetryHost) (delivery.RetryStatus, error)
	timer *time.Timer
	due   atomic.Bool
	since time.Time
}

// scheduleBackgroundRetry starts the session's background retry, if any. The first step is delayed, so
// that the rows which committed during the restart go first.
func (s *session) scheduleBackgroundRetry(stopCtx, abortCtx context.Context) (stop func()) {
	r := s.deps.DeadLetters.Diversion.BackgroundRetry
	if r == nil {
		return func() {}
	}

	s.retrySchedule.step = func(host delivery.RetryHost) (delivery.RetryStatus, error) {
		return r.Step(stopCtx, abortCtx, host)
	}
	s.retrySchedule.since = time.Now()

	s.retrySchedule.timer = time.AfterFunc(maxRetryPause, func() {
		s.retrySchedule.due.Store(true)
		s.interrupt()
	})
	return func() {
		s.retrySchedule.timer.Stop()
		r.Close()
	}
}

// stepBackgroundRetry waits for the stream's records in flight, and then publishes a batch of dead letters.
func (s *session) stepBackgroundRetry() error {
	drained := s.window.Drained()
	if !drained && s.deps.Publisher.Waiting() == nil {
		s.window.Flush(false)
		return s.waitConnected(s.window.Drained, nil)
	}

	s.retrySchedule.due.Store(false)
	catchingUp := s.feedback.received < s.origin.walEnd && time.Since(s.retrySchedule.since) < maxRetryDelay
	if catchingUp || !drained || s.window.Failed() { // the stream continues while records wait for a missing topic
		s.retrySchedule.timer.Reset(maxRetryPause)
		return nil
	}

	host := delivery.RetryHost{Connect: s.connectSameServer, VerifyLock: s.verifyWalsender}
	if record := s.deps.Guarantee.Record(&host.Record); record != nil {
		s.Save(0, record)
	}

	began := time.Now()
	switch status, err := s.retrySchedule.step(host); {
	case err != nil:
		return err
	case status == delivery.RetryFinished:
		s.requestRestart(delivery.ErrBackgroundRetryFinished)
	case status == delivery.RetryWaiting:
		s.retrySchedule.timer.Reset(maxRetryPause)
	default:
		s.retrySchedule.timer.Reset(min(max(time.Since(began), minRetryPause), maxRetryPause))
	}

	return s.keepStreamAlive()
}

// verifyWalsender checks that the session's walsender, which holds the advisory lock, still has the
// slot. The stream is not read during a step, so its silence shows nothing.
func (s *session) verifyWalsender(ctx context.Context, conn *pgx.Conn) error {
	if failure := s.signals.sqlFailure.Load(); failure != nil {
		return *failure
	}

	var pid int32
	err := conn.QueryRow(ctx, "/* walrelay:slot-pid */ SELECT coalesce(max(active_pid), 0) FROM pg_replication_slots WHERE slot_name = $1::text",
		s.outbox.Names.Slot()).Scan(&pid)
	if err != nil {
		return fmt.Errorf("look up the walsender of the slot: %w", err)
	}
	if pid != s.origin.pid {
		return errWalsender
	}

	s.feedback.lastReceived = time.Now()
	return s.keepStreamAlive()
}

// keepStreamAlive sends a status update, unless the server has closed the connection.
func (s *session) keepStreamAlive() error {
	if s.wire.Ended() {
		return errConnectionClosed
	}
	return s.tick()
}
