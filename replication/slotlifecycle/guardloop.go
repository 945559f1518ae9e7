package slotlifecycle

import (
	"context"
	"time"

	"walrelay/internal/logonce"
	"walrelay/internal/timing"
)

// Intervals between two checks of the slot while the relay does not stream.
const (
	guardInterval        = 5 * time.Second
	walOnlyGuardInterval = time.Second // if the application deletes its rows, a missing slot loses events

	awaitInterval = 50 * time.Millisecond // between two tests of the condition of GuardLoop.Until
)

// GuardLoop runs the disk guard while no streaming session does: while the relay polls, and between two
// sessions, which can last as long as a Kafka outage. One goroutine uses it.
type GuardLoop struct {
	guard *DiskGuard
	leads func() bool // nil between sessions

	next   time.Time
	noSlot bool // the last check left no slot to guard
	logged logonce.Messages
}

// WhilePolling returns a loop that acts only while leads reports that the relay holds the advisory
// lock. Once no slot is left, it rests until Reset.
func (g *DiskGuard) WhilePolling(leads func() bool) *GuardLoop {
	return &GuardLoop{guard: g, leads: leads}
}

// BetweenSessions returns a loop for the time after a session. In at-least-once the caller must
// hold the advisory lock. In exactly-once the loop takes it when it has to.
func (g *DiskGuard) BetweenSessions() *GuardLoop { return &GuardLoop{guard: g} }

// NoSlot reports whether the last check left no slot to guard.
func (l *GuardLoop) NoSlot() bool { return l.noSlot }

// Reset tells the loop that a slot may have been created.
func (l *GuardLoop) Reset() { l.noSlot = false }

// Until runs the guard until done returns true. It returns false if ctx is cancelled first.
func (l *GuardLoop) Until(ctx context.Context, done func() bool) bool {
	for {
		if l.due() {
			l.check(ctx)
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
func (l *GuardLoop) Run(ctx context.Context) error {
	l.Until(ctx, func() bool { return false })
	return nil
}

func (l *GuardLoop) due() bool {
	mayAct := l.guard.mayPoll || l.guard.deletes.WALOnly()
	if !mayAct || !l.guard.latest.MayHaveState() || time.Now().Before(l.next) {
		return false
	}
	return l.leads == nil || (!l.noSlot && l.leads())
}

func (l *GuardLoop) check(ctx context.Context) {
	remains := true
	var err error
	if l.leads == nil && l.guard.deps.Guarantee.Transactional() { // exactly-once holds no advisory lock between sessions
		err = l.guard.enforceIfNoLeader(ctx)
	} else {
		remains, err = l.guard.enforce(ctx)
	}

	l.noSlot = !remains
	l.next = time.Now().Add(guardInterval)
	if l.guard.deletes.WALOnly() {
		l.next = time.Now().Add(walOnlyGuardInterval)
	}
	if err != nil && ctx.Err() == nil {
		l.logged.Warn(l.guard.log, "the disk guard cannot check, drop or recreate the slot", "slot", l.guard.slots.Names.Slot(), "error", err)
	}
}
