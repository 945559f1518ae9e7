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

// backgroundRetry runs the steps of a delivery.BackgroundRetry on the stream goroutine.
type backgroundRetry struct {
	env      *env
	control  *control
	link     *link
	producer *producer
	work     delivery.BackgroundRetry // nil if the session has none

	timer *time.Timer
	due   atomic.Bool
	since time.Time
}

// start delays the first step, so that the rows which committed during the restart go first.
func (b *backgroundRetry) start() (stop func()) {
	if b.work == nil {
		return func() {}
	}

	b.since = time.Now()
	b.timer = time.AfterFunc(maxRetryPause, func() {
		b.due.Store(true)
		b.control.interrupt()
	})
	return func() {
		b.timer.Stop()
		b.work.Close()
	}
}

// step waits for the stream's records in flight, and then publishes a batch of dead letters.
func (b *backgroundRetry) step() error {
	drained := b.producer.window.Drained()
	if !drained && b.env.deps.Publisher.Waiting() == nil {
		b.producer.window.Flush(false)
		return b.link.waitConnected(b.producer.window.Drained, nil)
	}

	b.due.Store(false)
	catchingUp := b.link.received < b.env.origin.walEnd && time.Since(b.since) < maxRetryDelay
	if catchingUp || !drained || b.producer.window.Failed() { // the stream continues while records wait for a missing topic
		b.timer.Reset(maxRetryPause)
		return nil
	}

	host := delivery.RetryHost{Connect: b.env.connectSameServer, VerifyLock: b.verifyWalsender}
	if record := b.env.deps.Guarantee.Record(&host.Record); record != nil {
		b.producer.Save(0, record)
	}

	began := time.Now()
	switch status, err := b.work.Step(b.control.stopCtx, b.control.abortCtx, host); {
	case err != nil:
		return err
	case status == delivery.RetryFinished:
		b.control.requestRestart(delivery.ErrBackgroundRetryFinished)
	case status == delivery.RetryWaiting:
		b.timer.Reset(maxRetryPause)
	default:
		b.timer.Reset(min(max(time.Since(began), minRetryPause), maxRetryPause))
	}

	return b.link.keepAlive()
}

// verifyWalsender checks that the session's walsender, which holds the advisory lock, still has the
// slot. The stream is not read during a step, so its silence shows nothing.
func (b *backgroundRetry) verifyWalsender(ctx context.Context, conn *pgx.Conn) error {
	if failure := b.control.failure.Load(); failure != nil {
		return *failure
	}

	var pid int32
	err := conn.QueryRow(ctx, "/* walrelay:slot-pid */ SELECT coalesce(max(active_pid), 0) FROM pg_replication_slots WHERE slot_name = $1::text",
		b.env.outbox.Names.Slot()).Scan(&pid)
	if err != nil {
		return fmt.Errorf("look up the walsender of the slot: %w", err)
	}
	if pid != b.env.origin.pid {
		return errWalsender
	}

	b.link.resetSilence()
	return b.link.keepAlive()
}
