package chaos

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

// fault is one kind of failure. run injects it and returns after restoring the servers and the
// network and applying any fix that needs an operator.
type fault struct {
	kind  string
	tier  tier
	scope scope
	run   func(w *world, r *rand.Rand)
}

// scope selects the modes to which a fault applies.
type scope uint8

const (
	anyMode      scope = iota
	slot               // needs a slot: not in polling mode
	autoOnly           // switches modes: only in auto mode
	marks              // needs marked rows: not with keep or messages
	marksAndSlot       // needs both
	keepOnly           // needs rows that are not marked
)

// tier selects the runs that include a fault.
type tier uint8

const (
	always tier = iota // mandatory in every run
	short              // takes seconds
	long               // only in long runs
)

const (
	polling = "polling"
	auto    = "auto"

	// messages is RELAY_MODE=wal with keep, where half of the events are logical messages.
	messages = "messages"

	// keep is RELAY_MODE=wal with keep, where every event is a row.
	keep = "keep"
)

// keeps reports whether the relay leaves published rows unchanged in this mode.
func keeps(mode string) bool { return mode == messages || mode == keep }

func kinds(mode string) []fault {
	all := relayFaults()
	all = append(all, postgresFaults()...)
	all = append(all, kafkaFaults()...)
	all = append(all, operatorFaults()...)
	all = append(all, schemaFaults()...)
	if !keeps(mode) {
		all = append(all, shardFaults()...)
	}

	return slices.DeleteFunc(all, func(f fault) bool {
		needsSlot := f.scope == slot || f.scope == marksAndSlot
		needsMarks := f.scope == marks || f.scope == marksAndSlot
		return needsSlot && mode == polling || needsMarks && keeps(mode) || f.scope == autoOnly && mode != auto || f.scope == keepOnly && mode != keep
	})
}

// schedule yields each kind of fault once per round, in random order. In short runs the mandatory
// faults come first.
type schedule struct {
	seed    uint64
	step    uint64
	long    bool
	kinds   []fault
	waiting []fault
}

// next returns the next fault and the random source for its parameters. Both depend only on the
// seed and the step number.
func (s *schedule) next() (fault, *rand.Rand) {
	r := rand.New(rand.NewPCG(s.seed, s.step))
	if len(s.waiting) == 0 {
		var first, then []fault
		for _, f := range s.kinds {
			switch {
			case f.tier == always && !s.long:
				first = append(first, f)
			case f.tier != long || s.long:
				then = append(then, f)
			}
		}

		for _, part := range [][]fault{first, then} {
			r.Shuffle(len(part), func(i, j int) { part[i], part[j] = part[j], part[i] })
			s.waiting = append(s.waiting, part...)
		}
	}

	f := s.waiting[0]
	s.waiting = s.waiting[1:]
	s.step++
	return f, r
}

// between returns a random duration in [from, to], divided by five in short runs.
func (w *world) between(r *rand.Rand, from, to time.Duration) time.Duration {
	d := from + time.Duration(r.Int64N(int64(to-from)+1))
	if !w.long {
		d /= 5
	}
	return d
}

// sustain keeps the current fault active for d, and may inject an instantaneous fault meanwhile.
func (w *world) sustain(r *rand.Rand, d time.Duration) {
	second := time.Duration(0)
	if r.IntN(3) > 0 {
		second = time.Duration(r.Int64N(int64(d)))
		w.wait(second)
		switch r.IntN(3) {
		case 0:
			w.inject("kill -9", "meanwhile")
			w.kill()
		case 1:
			w.inject("SIGTERM", "meanwhile")
			w.terminate(false)
		case 2:
			switch {
			case !w.f.DB.Server.Control().Running():
			case w.mode == polling:
				w.inject("SQL backend terminated", "meanwhile")
				w.terminateBackends(sqlClient)
			default:
				w.inject("walsender terminated", "meanwhile")
				w.terminateBackends(walsender)
			}
		}
	}
	w.wait(d - second)
}

// wait sleeps for d or until the test ends.
func (w *world) wait(d time.Duration) {
	ctx, cancel := context.WithTimeout(w.t.Context(), d)
	defer cancel()
	<-ctx.Done()
}
