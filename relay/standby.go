package relay

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/relay/admission"
)

const (
	fitnessInterval = 500 * time.Millisecond // between checks of the relay's own state, without I/O
	verifyInterval  = time.Minute            // between verifications of a fit standby
	reverifyDelay   = 5 * time.Second        // after a failed verification
)

var errUnverified = errors.New("verifying the table and the privileges")

// fitness is whether PostgreSQL would let this relay publish. A standby that is unfit is not ready
// and does not ask for work, so that neither a rolling update nor a handover stops a healthy leader.
type fitness struct {
	activity *activity
	gates    *gateWatch
	unseen   *unseenWatch
	verifier *verifier
	host     host
	pooled   bool // it does not repeat a verification that has succeeded
	log      *slog.Logger

	problem      atomic.Pointer[error] // the result of the last verification; nil if it succeeded
	disconnected atomic.Bool           // the last session could not connect, and none has opened since
	due          time.Time             // of the next verification; only tick uses it
}

// err returns why a standby could not take over, or nil.
func (f *fitness) err() error {
	if problem := f.problem.Load(); problem != nil {
		return *problem
	}
	return nil
}

// sessionEnded records the result of a session.
func (f *fitness) sessionEnded(err error) {
	f.disconnected.Store(errors.As(err, new(*pgconn.ConnectError)) || postgres.IsAuthenticationFailure(err))
}

// ready returns nil if the active source is healthy, paused or switching modes, or is a fit standby.
func (f *fitness) ready() error {
	if waits, problem := f.gates.waiting(); waits {
		return problem
	}
	if f.activity.isStandby() {
		return f.err()
	}
	if f.activity.pause.active() {
		return nil
	}
	if err := f.unseen.err(); err != nil {
		return err
	}

	active := f.activity.active.get()
	if active.justSwitched() {
		return nil
	}
	return f.activity.sources[active.mode].ready(f.activity.lastActive())
}

// canPublish is the part of Supervised.CanPublish that does not concern Kafka.
func (f *fitness) canPublish() bool {
	return f.gates.settings.Waiting() == nil && !f.disconnected.Load() && (!f.activity.isStandby() || f.err() == nil)
}

// tick verifies a standby if that is due.
func (f *fitness) tick(ctx context.Context) {
	switch {
	case f.gates.settings.Waiting() != nil: // gateWatch takes over
		f.due = time.Now()
	case f.activity.isStandby():
		f.disconnected.Store(false)
		if !time.Now().Before(f.due) && (!f.pooled || f.err() != nil) {
			f.due = time.Now().Add(f.host.Stretch(f.update(ctx), true))
		}
	case f.ready() == nil: // a session that publishes has passed the same checks
		f.disconnected.Store(false)
		f.problem.Store(nil)
		f.due = time.Now().Add(verifyInterval)
	}
}

// update verifies the standby and returns the delay before the next verification.
func (f *fitness) update(ctx context.Context) time.Duration {
	previous := f.err()
	verify := f.verifier.verify
	if previous != nil {
		verify = f.verifier.verifyThoroughly
	}

	err := verify(ctx)
	switch {
	case err == nil:
		f.problem.Store(nil)
		if previous != nil && previous != errUnverified {
			f.log.Info("this standby can take over again")
		}
		return verifyInterval
	case errors.As(err, new(*admission.WaitError)): // the gate reports it
		return 0
	case ctx.Err() != nil, previous == nil && postgres.IsTimeout(err), previous == errUnverified && postgres.IsLockTimeout(err):
		// a locked table delays the leader too
		return reverifyDelay
	}

	problem := fmt.Errorf("this standby cannot take over: %w", err)
	f.problem.Store(&problem)
	if previous == nil || previous.Error() != problem.Error() {
		f.log.Warn("this standby cannot take over", "error", err)
	}

	return reverifyDelay
}
