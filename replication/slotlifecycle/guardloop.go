package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/timing"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Intervals between two checks of the slot while the relay does not stream.
const (
	guardInterval        = 5 * time.Second
	walOnlyGuardInterval = time.Second // if the application deletes its rows, a missing slot loses events

	awaitInterval = 50 * time.Millisecond // between two tests of the condition of Guard.Until
)

// Guard runs the disk guard while no streaming session does: while the relay polls, and between two
// sessions, which can last as long as a Kafka outage. One goroutine uses it.
type Guard struct {
	lifecycle *Controller
	leads     func() bool // nil between sessions

	next   time.Time
	noSlot bool // the last check left no slot to guard
	warned bool
}

// GuardWhilePolling returns a Guard that acts only while leads reports that the relay holds the advisory
// lock. Once no slot is left, it rests until Reset.
func (ctl *Controller) GuardWhilePolling(leads func() bool) *Guard {
	return &Guard{lifecycle: ctl, leads: leads}
}

// GuardBetweenSessions returns a Guard for the time after a session. In at-least-once the caller must
// hold the advisory lock. In exactly-once the Guard takes it when it has to.
func (ctl *Controller) GuardBetweenSessions() *Guard { return &Guard{lifecycle: ctl} }

// NoSlot reports whether the last check left no slot to guard.
func (g *Guard) NoSlot() bool { return g.noSlot }

// Reset tells the Guard that a slot may have been created.
func (g *Guard) Reset() { g.noSlot = false }

// Until runs the guard until done returns true. It returns false if ctx is cancelled first.
func (g *Guard) Until(ctx context.Context, done func() bool) bool {
	for {
		if g.due() {
			g.check(ctx)
		}
		if done() {
			return true
		}
		if timing.Sleep(ctx, awaitInterval) != nil {
			return false
		}
	}
}

// Run runs the guard until ctx is cancelled, and then returns nil.
func (g *Guard) Run(ctx context.Context) error {
	g.Until(ctx, func() bool { return false })
	return nil
}

func (g *Guard) due() bool {
	ctl := g.lifecycle
	if !ctl.mayPoll && !ctl.WALOnly() || !ctl.latest.MayHaveState() || time.Now().Before(g.next) {
		return false
	}
	return g.leads == nil || !g.noSlot && g.leads()
}

func (g *Guard) check(ctx context.Context) {
	ctl := g.lifecycle
	remains := true
	var err error
	if g.leads == nil && ctl.deps.Guarantee.Transactional() { // exactly-once holds no advisory lock between sessions
		err = ctl.guardIfNoLeader(ctx)
	} else {
		remains, err = ctl.guard(ctx)
	}

	g.noSlot = !remains
	g.next = time.Now().Add(guardInterval)
	if ctl.WALOnly() {
		g.next = time.Now().Add(walOnlyGuardInterval)
	}
	if err != nil && ctx.Err() == nil && !g.warned {
		g.warned = true
		ctl.log.Warn("the disk guard cannot check, drop or recreate the slot", "slot", ctl.outbox.Names.Slot(), "error", err)
	}
}

// guard drops the slot if it retains too much WAL and the relay can poll instead. It recreates a
// lost slot if the WAL is the only copy of the events. It is for a leader that polls or waits for
// Kafka, and reports whether a slot remains to be checked.
func (ctl *Controller) guard(ctx context.Context) (remains bool, err error) {
	err = ctl.withSlot(ctx, func(sql *pgx.Conn, info table.Info, status slot.Status) (err error) {
		status, err = ctl.discardIfReplaceable(ctx, sql, info, status)
		if err != nil {
			return err
		}

		_ = ctl.checkLimit(status) // only for its warning: there is no session to end
		remains = status.Usable(info)
		if ctl.decide(status).recreate {
			remains, err = ctl.recreateOutsideSession(ctx, sql, status)
		}
		return cmp.Or(ignoreForeign(err), ctl.storeDeletes(ctx, sql, info))
	})
	if _, cannotStream := errors.AsType[*postgres.ModeError](err); cannotStream {
		return false, nil // Prepare or the next session reports the reason
	}
	return remains || err != nil, err
}

// guardIfNoLeader is guard for a relay without the advisory lock. It takes the lock only while it
// changes the slot, and does nothing if another relay holds it.
func (ctl *Controller) guardIfNoLeader(ctx context.Context) error {
	return ctl.withSlot(ctx, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		if decision := ctl.decide(status); !decision.drop && !decision.recreate {
			return ctl.checkLimit(status)
		}

		return ctl.ifNoLeader(ctx, sql, info, func(ctx context.Context) error {
			_, err := ctl.guard(ctx)
			return err
		})
	})
}

// ifNoLeader runs f with the advisory lock on sql, unless another relay holds that.
func (ctl *Controller) ifNoLeader(ctx context.Context, sql *pgx.Conn, info table.Info, f func(context.Context) error) error {
	lock := leader.New(sql.PgConn(), info.TableOID, ctl.outbox.Shard)
	if acquired, err := lock.TryAcquire(ctx); !acquired {
		return err
	}
	return ctl.deps.Lease.Hold(ctx, lock, leader.PingInterval, f)
}

func (ctl *Controller) recreateOutsideSession(ctx context.Context, sql *pgx.Conn, status slot.Status) (created bool, err error) {
	info, err := ctl.Inspect(ctx, sql)
	if err != nil {
		return false, err
	}

	_, gap, err := ctl.detectGap(ctx, sql, info, status, state.Polling)
	if err != nil {
		return false, err
	}
	if !gap.Open {
		return false, nil // a missing slot without a gap never existed, so create none
	}

	repl, err := ctl.connectReplication(ctx)
	if err != nil {
		return false, err
	}
	defer postgres.Close(repl)

	err = ctl.recreate(ctx, sql, repl, info, status)
	return err == nil, err
}

// ReplaceLostSlot is for a relay that may not publish. If the WAL is the only copy of the events, and the slot is gone or invalidated,
// it records the gap and creates a new one. It takes the advisory lock only for that, and does nothing if another relay holds it.
func (ctl *Controller) ReplaceLostSlot(ctx context.Context) error {
	return ctl.withSlot(ctx, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		if status.Slot && !status.Lost() {
			return nil
		}
		if err := ctl.recallDeletes(ctx, sql); err != nil {
			return err
		}
		if !ctl.decide(status).recreate {
			return nil
		}

		return ctl.ifNoLeader(ctx, sql, info, func(ctx context.Context) error {
			return ctl.withSlot(ctx, func(sql *pgx.Conn, _ table.Info, status slot.Status) (err error) {
				if ctl.decide(status).recreate { // another relay may have been faster
					_, err = ctl.recreateOutsideSession(ctx, sql, status)
				}
				return err
			})
		})
	})
}
