package relay

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/tablecheck"
	"walrelay/relay/control"
)

// sessionLoop runs one session after another, on one goroutine. The package comment shows its steps.
type sessionLoop struct {
	deps    *delivery.Deps
	memory  *delivery.Memory
	member  *control.Options
	host    host
	queries queries

	sources  map[Mode]source
	modes    *modeSwitch
	gates    *gateWatch
	fitness  *fitness
	yielder  *yielder
	auth     *authGrace
	poison   *poisonHandler
	failures *failureLog
	backoff  *backoff
	stuck    stuckDetector
}

// attempt is one session, and any earlier ones that a gate has refused.
type attempt struct {
	term    context.Context // ends if the relay yields
	began   time.Time
	before  progress
	refusal error // why the session must first wait at a gate, or nil
}

// run returns once stopCtx is cancelled or an error is fatal. Cancelling stopCtx starts a graceful shutdown; cancelling
// abortCtx cuts it short.
func (l *sessionLoop) run(stopCtx, abortCtx context.Context) error {
	defer l.host.Close()

	for a := l.newAttempt(); ; {
		o := l.runSession(stopCtx, abortCtx, a)
		if !o.atGate() { // such a session has published nothing
			l.drain(stopCtx, abortCtx, a, &o)
			l.diagnose(abortCtx, a, &o)
		}

		switch next := decideNext(o); next.step {
		case stepExit:
			return next.err
		case stepStop:
			return l.stop(o.last)
		case stepAwaitGate:
			l.host.Close()
			a.refusal = next.err
			continue
		case stepFallBack:
			l.modes.fallBack(abortCtx, o.stuck)
		default:
			if !l.await(stopCtx, next) {
				return nil
			}
		}
		a = l.newAttempt()
	}
}

func (l *sessionLoop) newAttempt() attempt {
	return attempt{began: time.Now(), before: l.progress(), term: l.yielder.beginTerm()}
}

// runSession runs a session of the active source, and changes the mode if its error calls for that. It aborts if the term ends.
func (l *sessionLoop) runSession(stopCtx, abortCtx context.Context, a attempt) outcome {
	stopCtx, stop := l.host.sessionContext(stopCtx)
	defer stop()

	abortCtx, abort := l.host.sessionContext(abortCtx)
	defer abort()
	defer context.AfterFunc(a.term, func() { abort(); stop() })()

	err := l.gates.await(stopCtx, a.refusal) // it can change the mode
	o := outcome{err: err, mode: l.modes.active.get().mode, configured: l.modes.configured, pooled: l.member.Pooled != nil}
	if err != nil {
		return o
	}

	o.err = l.sources[o.mode].run(stopCtx, abortCtx)
	o.cancelled = stopCtx.Err() != nil

	if to, why := decideMode(o); to != o.mode {
		o.switched, o.fallback = l.modes.change(abortCtx, to, why, o.err)
	}
	if o.switched {
		o.err = nil
	}
	if o.mayHideCrash() {
		l.memory.Leadership.Interrupt()
	}
	return o
}

// drain waits for the records that a session has left in flight, and then ends the lease.
func (l *sessionLoop) drain(stopCtx, abortCtx context.Context, a attempt, o *outcome) {
	defer l.deps.Lease.Revoke()

	l.fitness.sessionEnded(o.err)
	o.last.interrupted = stopCtx.Err() != nil
	o.endedAt = time.Now()
	failure := delivery.Leaving(true, l.host.Drain(a.term, abortCtx))

	o.stopping = failure != nil || stopCtx.Err() != nil
	o.yielded = a.term.Err() != nil

	err := o.err
	if o.switched {
		err = errModeChanged
	}
	o.last.err = errors.Join(err, failure)
	o.last.aborted = abortCtx.Err() != nil
}

// diagnose adds the facts about the error of a session.
func (l *sessionLoop) diagnose(ctx context.Context, a attempt, o *outcome) {
	if o.stopping || o.yielded {
		return
	}

	l.host.Close()
	if o.err == nil {
		return
	}

	o.err = explainTypeMismatch(ctx, l.queries, o.err)
	o.policy = classify(*o)
	switch o.policy {
	case retryIfRotating:
		o.policy = l.auth.rejected(time.Now())
	case retryIfPassable:
		o.policy, o.err = l.poison.handle(ctx, l.sources[o.mode], o.err)
	}

	o.sinceEnd = time.Since(o.endedAt)
	o.tableRemoved = o.policy == retryLater && l.member.IsTableRemoved()
	if o.policy == exit || o.tableRemoved {
		return
	}

	o.advanced = l.progress() != a.before || time.Since(a.began) > stableSession
	if o.advanced {
		l.backoff.reset()
		l.failures.clear()
	}

	o.stuck = l.stuck.observe(o.err, l.progress(), time.Now(), l.modes.stuckRemedy)
	if o.stuck != nil {
		o.fallback = l.modes.prepareFallback(ctx, o.stuck)
	}
}

// await reports the reason for a restart, and waits until that is due. It returns false if ctx is cancelled first.
func (l *sessionLoop) await(ctx context.Context, next decision) bool {
	if next.err != nil {
		l.failures.report(next.err)
	}
	if postgres.IsLockTimeout(next.err) && l.member.Pooled != nil {
		l.backoff.next = max(l.backoff.next, lockedDelay)
	}

	switch next.step {
	case stepBackOff:
		return l.backoff.wait(ctx)
	case stepAwaitSwitch:
		return l.backoff.waitToSwitch(ctx)
	case stepAwaitSuccessor:
		return awaitSuccessor(ctx)
	}
	return true
}

func (l *sessionLoop) progress() progress {
	p := progress{l.memory.Settled, l.modes.active.get().mode, l.deps.DeadLetters.Skipped()}
	if p.mode == Polling {
		p.LSN = 0
	} else if l.deps.Outbox.AfterPublish != checkpoint.Keep { // with keep, count initial snapshot rows, which advance no LSN
		p.Rows = 0
	}
	return p
}

// explainTypeMismatch returns an error with a remedy if a session has failed because a migration has changed the type of an id
// only in the outbox. Otherwise it returns the session's error.
func explainTypeMismatch(ctx context.Context, q queries, failure error) error {
	if !deadletter.IsTypeMismatch(failure) {
		return failure
	}

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	var cause error
	err := q.withConn(ctx, func(conn *pgx.Conn) error {
		info, err := tablecheck.Inspect(ctx, conn, q.outbox)
		if err != nil {
			return err
		}

		schema, why, err := deadletter.For(q.outbox).ReadSchema(ctx, conn, info)
		if err != nil {
			return err
		}

		if why == "" {
			cause = schema.CheckComparable(ctx, conn)
		}
		return nil
	})
	if err == nil && errors.As(cause, new(*postgres.FatalError)) {
		return cause
	}
	return failure
}
