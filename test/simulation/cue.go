package simulation

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Some states last only for a few round trips, so a fault at a random time almost never meets them. A chain waits for them.

const (
	cueInterval = 2 * time.Millisecond
	cueLimit    = 40 * time.Second // for each cue
)

// Chain performs each of its actions on a cue, in order. It ends early if a cue does not come.
type Chain []Link

// Link is an action of a Chain, which follows its cue after a delay.
type Link struct {
	On    Cue
	After time.Duration
	Do    Action
}

// Cue is something that a Chain can wait for.
type Cue interface {
	fmt.Stringer
	// watch returns a function that reports whether it has happened since the call.
	watch(w *world) func() bool
}

func (c Chain) String() string {
	links := make([]string, len(c))
	for i, l := range c {
		links[i] = fmt.Sprintf("%v after %v: %v", l.After, l.On, l.Do)
	}
	return strings.Join(links, "\n              then ")
}

func (c Chain) do(w *world) {
	w.later(0, func() {
		for _, l := range c {
			if !await(l.On.watch(w)) {
				return
			}
			time.Sleep(l.After)
			l.Do.do(w)
		}
	})
}

// await reports whether the condition has become true within cueLimit.
func await(condition func() bool) bool {
	for began := time.Now(); !condition(); time.Sleep(cueInterval) {
		if time.Since(began) > cueLimit {
			return false
		}
	}
	return true
}

// AtOnce is the cue of an action that waits for nothing.
type AtOnce struct{}

func (AtOnce) String() string { return "that" }

func (AtOnce) watch(*world) func() bool { return func() bool { return true } }

// InPhase is the cue that walrelay_state has this phase.
type InPhase string

func (p InPhase) String() string { return "the phase is " + string(p) }

func (p InPhase) watch(w *world) func() bool {
	return func() bool { return w.storedPhase() == string(p) }
}

// Acked is the cue that Kafka acknowledges a row of the Write with that seed, for the first time or again.
type Acked struct {
	Seed uint64
	Row  int
}

func (a Acked) String() string {
	return fmt.Sprintf("an acknowledgement of row %d of transaction %d", a.Row, a.Seed)
}

func (a Acked) watch(w *world) func() bool {
	id := Write{Seed: a.Seed}.eventID(a.Row)
	before := w.ledger.acknowledgements(id)
	return func() bool { return w.ledger.acknowledgements(id) > before }
}

// SessionEnd is the cue that the connection which holds the advisory lock releases it.
type SessionEnd struct{}

func (SessionEnd) String() string { return "the leader's session ends" }

func (SessionEnd) watch(w *world) func() bool {
	holder := w.lockHolderOf(w.shards()[0])
	return func() bool { return w.lockHolderOf(w.shards()[0]) != holder }
}

// ToLeader applies a fault of one relay to the relay that has last read an event, even if it is between two sessions.
type ToLeader struct{ Fault Action }

func (a ToLeader) String() string {
	return strings.Replace(a.Fault.String(), "relay 0", "the leader", 1)
}

func (a ToLeader) do(w *world) {
	last := w.ledger.lastReader()
	leader := slices.IndexFunc(w.replicas, func(r *replica) bool { return last != nil && r.process() == last })
	if leader >= 0 {
		aimedAt(leader, a.Fault).do(w)
	}
}

// aimedAt returns the fault for another relay.
func aimedAt(relay int, fault Action) Action {
	switch f := fault.(type) {
	case Kill:
		return Kill{Relay: relay, Down: f.Down}
	case Term:
		return Term{Relay: relay, Timeout: f.Timeout, Down: f.Down}
	case Unplug:
		return Unplug{Relay: relay, For: f.For}
	case StallPostgres:
		return StallPostgres{Relay: relay, For: f.For}
	case Blackout:
		return Blackout{Relay: relay, Down: f.Down, Recovery: f.Recovery}
	}
	panic(fmt.Sprintf("%T is no fault of one relay", fault))
}

// LockedWrite commits a transaction, and locks its rows before a relay can mark them.
type LockedWrite struct {
	Write Write
	For   time.Duration
}

func (a LockedWrite) String() string {
	return fmt.Sprintf("%v, which are locked for %v", a.Write, a.For)
}

func (a LockedWrite) do(w *world) {
	a.Write.do(w)
	for i := range a.Write.Rows {
		if r, ok := w.pg.RowOf(a.Write.eventID(i)); ok && w.pg.LockRow(r.Row.ID) {
			w.later(a.For, func() { w.pg.UnlockRow(r.Row.ID) })
		}
	}
}
