package relay

import (
	"errors"
	"time"

	"walrelay/delivery"
	"walrelay/polling"
	"walrelay/postgres"
	"walrelay/relay/admission"
	"walrelay/replication/slotlifecycle"
	"walrelay/sink"
)

// outcome holds the facts about a session that has ended. The loop gathers each group only if the earlier ones leave the next step open.
type outcome struct {
	err        error
	mode       Mode // of the session
	configured Mode // RELAY_MODE
	pooled     bool
	cancelled  bool // a shutdown or yielding has ended the session

	switched bool     // the next session runs in the other mode; err is then nil
	fallback fallback // whether polling may take over after err, and later after stuck

	stopping bool        // a shutdown has begun, or the drain has failed
	last     lastSession // for resultOfStop
	yielded  bool
	endedAt  time.Time

	policy       retryPolicy
	sinceEnd     time.Duration // mostly the wait for Kafka
	tableRemoved bool

	advanced bool                // the session has made progress, or has lasted for stableSession
	stuck    *postgres.ModeError // not nil if every session fails in the same way
}

// decideMode returns the mode that the error of a session calls for. If polling is to take over because streaming is impossible,
// it also returns why. The loop asks before the drain, because a slot that fills the disk cannot wait for Kafka.
func decideMode(o outcome) (_ Mode, why *postgres.ModeError) {
	switch {
	case o.mode == Polling && o.configured != Polling && callsForStream(o.err):
		return WAL, nil
	case o.mode == Polling, o.cancelled:
		return o.mode, nil
	case errors.Is(o.err, slotlifecycle.ErrNeedsPolling):
		return Polling, nil
	case errors.As(o.err, &why):
		return Polling, why
	}
	return WAL, nil
}

func callsForStream(err error) bool {
	return errors.Is(err, polling.ErrYielded) || errors.Is(err, errPrefersWAL)
}

// decision is what follows a session.
type decision struct {
	step step
	err  error // the reason for the step, which the loop reports or returns
}

type step uint8

const (
	stepExit step = iota // with an error that needs an operator, or nil
	stepStop             // complete the shutdown
	stepRestart
	stepBackOff
	stepFallBack // poll, because the stream is stuck
	stepAwaitGate
	stepAwaitSwitch
	stepAwaitSuccessor
)

// decideNext decides what follows a session.
func decideNext(o outcome) decision {
	switch {
	case o.atGate():
		return decision{stepAwaitGate, o.err}
	case o.stopping:
		return decision{step: stepStop}
	case o.yielded:
		return decision{stepAwaitSuccessor, errYielded}
	case o.switched:
		return decision{step: stepAwaitSwitch}
	case o.policy == exit && o.sinceEnd > time.Second && errors.As(o.err, new(*postgres.ModeError)):
		return decision{step: stepRestart} // the slot or publication may have been repaired during the wait for Kafka
	case o.err == nil, o.policy == exit, o.tableRemoved:
		return decision{stepExit, o.err}
	}

	err := o.err
	if o.stuck != nil {
		if o.fallback == fallbackAllowed {
			return decision{stepFallBack, o.stuck}
		}
		if o.fallback == fallbackForbidden && !o.stuck.Transient {
			return decision{stepExit, o.stuck}
		}
		err = o.stuck
	}

	if o.policy == retryNow || (o.policy == retryNowIfAdvanced && o.advanced) {
		return decision{stepRestart, err}
	}
	return decision{stepBackOff, err}
}

// atGate reports whether the stored settings or the sharding record have refused the session. Waiting for the latter
// takes a connection, so a pooled table backs off instead.
func (o outcome) atGate() bool {
	return errors.As(o.err, new(*admission.WaitError)) || (errors.As(o.err, new(*admission.ClosedError)) && !o.pooled)
}

// retryPolicy is what the error of a session allows.
type retryPolicy uint8

const (
	retryLater retryPolicy = iota // after the backoff
	retryNow
	retryNowIfAdvanced // otherwise after the backoff, because the next session may end the same way
	exit               // needs an operator

	// The loop replaces these with one of the above, by asking authGrace and poisonHandler.
	retryIfRotating
	retryIfPassable
)

// classify returns the retry policy for the error of a session.
func classify(o outcome) retryPolicy {
	var (
		mode    *postgres.ModeError
		publish *delivery.PublishError
	)

	switch err := o.err; {
	case errors.Is(err, delivery.ErrOperatorRequest), errors.Is(err, sink.ErrAbandoned):
		return retryNow
	case delivery.RoutineRestart(err) != nil:
		return retryNowIfAdvanced
	case postgres.IsAuthenticationFailure(err):
		return retryIfRotating
	case errors.As(err, new(*postgres.FatalError)):
		return exit
	case errors.As(err, &mode):
		if mode.Transient || o.fallback == fallbackPostponed {
			return retryLater
		}
		return exit
	case errors.As(err, new(*delivery.PoisonError)):
		return retryIfPassable
	case errors.As(err, &publish):
		switch sink.Classify(publish.Err) {
		case sink.Fatal:
			return exit
		case sink.Row:
			return retryIfPassable
		}
	case sink.Classify(err) == sink.Fatal: // Kafka refused to start an exactly-once session
		return exit
	}
	return retryLater
}

// mayHideCrash reports whether PostgreSQL may crash and lose a published row between a session and the next one.
func (o outcome) mayHideCrash() bool {
	switch {
	case o.switched, delivery.RoutineRestart(o.err) != nil:
		return false
	case errors.As(o.err, new(*delivery.PublishError)):
		return o.mode == Polling // a stream delivers only flushed commits
	}
	return true
}
