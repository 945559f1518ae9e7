package replication

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/replication/slotlifecycle"
)

const (
	drainTimeout  = 10 * time.Second // for events in flight, after a poison row or decoding error
	finishTimeout = time.Second      // for a stopping session to finish its current transaction
)

// errEnded exits the stream loop. The session's result, which may be nil, is in shutdown.err.
var errEnded = errors.New("the session has ended")

// shutdown decides when the stream stops reading, completes what is in flight, and determines the session's result.
type shutdown struct {
	env      *env
	control  *control
	tracker  *checkpoint.Tracker
	approval *approval
	link     *link
	txns     *txnReader
	window   *delivery.Window
	skipper  *slotlifecycle.Skipper
	protocol *protocol

	beforeStop    func(context.Context) // see Options
	settleTimeout time.Duration

	since     time.Time     // when the shutdown or restart request was noticed, or zero
	target    pglogrepl.LSN // end of the WAL when the shutdown began
	idleUntil pglogrepl.LSN // the stream has no further commit before this LSN; 0 if unknown
	err       error         // the session's result if the loop returns errEnded
}

func (s *shutdown) hasBegun() bool { return !s.since.IsZero() }

// handleInterrupt reacts to a failure, a shutdown, a requested restart or a new LSN to confirm.
func (s *shutdown) handleInterrupt() error {
	s.control.interrupted.Store(false)
	if err := s.failure(); err != nil && (!s.window.NeedsResend() || s.control.failed()) {
		s.err = err
		return errEnded
	}

	if !s.hasBegun() && (s.control.stopping() || s.control.restart.Load() != nil) {
		s.since = time.Now()
		s.link.hurry()
		s.approval.request() // this also reads the end of the WAL, which catchingUp needs
	}

	return s.link.reschedule()
}

// failure returns the error of a failed produce or of the settle goroutine. In the latter case it
// first sends a last status update.
func (s *shutdown) failure() error {
	if err := s.window.Failure(); err != nil {
		return err
	}
	if f := s.control.failure.Load(); f != nil {
		return errors.Join(*f, s.link.sendStatus(false))
	}
	return nil
}

// wait is the delivery.WaitFunc of the stream, which blocks in the middle of producing a row.
func (s *shutdown) wait(ready func() bool, wake <-chan struct{}) error {
	if err := s.link.waitConnected(ready, wake); err != nil {
		return err
	}

	if s.control.interrupted.Load() {
		if err := s.handleInterrupt(); err != nil {
			return err
		}
	}

	if s.hasBegun() && !s.catchingUp() {
		return s.endGracefully() // abandon the event: its topic may never become available
	}

	return nil
}

// hasFinishedReading reports whether a session that is ending should read no more. It tries to finish the current transaction.
func (s *shutdown) hasFinishedReading() bool {
	if !s.hasBegun() || s.catchingUp() {
		return false
	}
	return !s.tracker.InTransaction() || time.Since(s.since) > finishTimeout
}

// endGracefully drains the session. Callers prefer a transaction boundary, because only whole
// transactions can be confirmed.
func (s *shutdown) endGracefully() error {
	if !s.control.stopping() { // a restart: leave locked rows to the next session
		s.awaitInFlight() // so that the stored progress covers them, even if Kafka is slow
		s.err = errors.Join(s.control.restart.Load(), s.drain(finishTimeout))
		return errEnded
	}

	s.env.log.Info("stopping: waiting for events in flight", "in_flight", s.tracker.InFlight(), "unsettled", s.tracker.Unsettled())
	s.err = s.drain(0)
	return errEnded
}

// fallBack ends the session gracefully, without reading another message, and selects protocol 1.
func (s *shutdown) fallBack(cause error) error {
	s.protocol.fallback = true
	s.env.log.Info("a transaction cannot be read while it is in progress: PostgreSQL will spill large transactions to disk, and later events wait for them",
		"cause", cause)
	s.control.requestRestart(errToProtocol1)

	if err := s.handleInterrupt(); err != nil {
		return err
	}
	return s.endGracefully()
}

// finish completes what it can after the error that has stopped the stream, and returns the session's result.
func (s *shutdown) finish(err error) error {
	defer s.awaitInFlight()

	var poison *delivery.PoisonError
	var skip *slotlifecycle.Undecodable
	switch {
	case s.haltsAtRejection():
		return cmp.Or(s.window.Failure(), s.drain(drainTimeout)) // advancing the slot past it would leave earlier rows pending
	case errors.Is(err, errEnded):
		return s.err
	case s.control.abortCtx.Err() != nil:
		return delivery.Leaving(delivery.IsUnconfirmed(err), s.control.abortCtx.Err()) // err can be that of a background retry
	case errors.Is(err, delivery.ErrCutover):
		s.idleUntil = s.env.admission.StopAt // if all rows can be settled, that tells walrelay reshard that this shard is complete
		return errors.Join(delivery.ErrCutover, s.drain(drainTimeout))
	case errors.As(err, &skip):
		return s.drainBefore(skip)
	case errors.As(err, &poison):
		return s.haltAtPoison(err)
	}
	return err
}

// haltAtPoison settles the earlier rows first, so that the next session starts at the poison event.
func (s *shutdown) haltAtPoison(err error) error {
	drainErr := s.drain(drainTimeout)
	if earlier := s.window.Failure(); earlier != nil { // it must be resolved first, or every session would end here
		return earlier
	}
	if earlier, halts := errors.AsType[*delivery.PoisonError](drainErr); halts { // likewise: its dead letter could not be written
		return earlier
	}
	if drainErr != nil && !s.window.Drained() { // the advice to skip the event could skip unpublished ones too
		return drainErr
	}
	return errors.Join(err, drainErr)
}

// haltsAtRejection reports whether the only failure is that of one record, which cannot be dead-lettered.
func (s *shutdown) haltsAtRejection() bool {
	failure, failed := errors.AsType[*delivery.PublishError](s.window.Failure())
	deadLetters, _ := s.env.deps.DeadLetters.Buffer.Enabled()
	return failed && failure.Alone && !deadLetters && !s.hasBegun() && !s.control.failed()
}

// drainBefore publishes and settles the events before the undecodable WAL. Only if that succeeds
// may the next session advance the slot past it.
func (s *shutdown) drainBefore(u *slotlifecycle.Undecodable) error {
	err := s.drain(drainTimeout)
	u.Gap.From = s.tracker.Confirmable()
	if s.tracker.InFlight() == 0 && s.tracker.Unsettled() == 0 && u.Gap.From < u.Gap.To {
		s.skipper.Skip(u)
	}
	return errors.Join(u, err)
}
