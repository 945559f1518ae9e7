package relay

import (
	"context"
	"errors"
	"fmt"

	"walrelay/delivery"
)

// lastSession is how the session ended that a shutdown has interrupted or followed.
type lastSession struct {
	err         error // of the session and of the wait for its records
	interrupted bool  // it was still running when the shutdown began
	aborted     bool  // RELAY_SHUTDOWN_TIMEOUT or a second signal has ended the wait
}

// errModeChanged is what a shutdown logs for a session whose successor would have run in the other mode.
var errModeChanged = errors.New("switched between streaming and polling")

const unconfirmedText = "stopped before everything in flight was confirmed: those events are redelivered after the next start"

// resultOfStop is the only judge of a shutdown, which fails if it does not confirm the events that it waits for. It does not
// wait for those that a session had already left to its successor, by failing earlier or by restarting on purpose.
func resultOfStop(s lastSession) error {
	switch {
	case !delivery.IsUnconfirmed(s.err):
		return nil
	case s.aborted:
		return errors.New(unconfirmedText)
	case s.interrupted && !errors.As(s.err, new(*delivery.RestartError)):
		return fmt.Errorf("%s: %w", unconfirmedText, s.err)
	}
	return nil
}

// stop returns the result of a shutdown, and logs an error that does not fail it.
func (l *sessionLoop) stop(s lastSession) error {
	l.warnOfLockedRow(s)
	failure := resultOfStop(s)
	switch {
	case failure != nil, s.err == nil:
	case delivery.IsUnconfirmed(s.err):
		l.deps.Log.Warn("stopping: the last session has left events that can be redelivered after the next start", "error", s.err)
	case !errors.Is(s.err, context.Canceled):
		l.deps.Log.Info("stopping: the last session has ended with an error, but with no event in flight", "error", s.err)
	}
	return failure
}

// warnOfLockedRow explains the duplicates that a lock causes. A stream usually leaves a locked row to the next relay without
// any, but its stored progress cannot pass a dead letter that waits for that row.
func (l *sessionLoop) warnOfLockedRow(s lastSession) {
	locked := l.memory.Outcomes.Locks.Current()
	if locked == nil || l.deps.Guarantee.Transactional() {
		return
	}

	if _, unwritten := l.deps.DeadLetters.Buffer.Counts(); unwritten > 0 || delivery.IsUnconfirmed(s.err) {
		l.deps.Log.Warn("stopping while a row is locked: the next relay can send duplicates of the events since then", "row", locked.Row.ID(),
			"remedy", "end the transaction that "+l.deps.Outbox.Command("doctor")+" names")
	}
}
