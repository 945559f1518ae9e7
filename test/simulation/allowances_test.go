package simulation

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// boundary gives the checker the inputs of two cases: if within is set, one that needs the allowance, and otherwise a
// neighbouring one that must violate the guarantee.
type boundary struct {
	allowance allowances
	guarantee string
	neighbour string
	check     func(s *scene, within bool)
}

func (b boundary) within(s *scene)  { b.check(s, true) }
func (b boundary) outside(s *scene) { b.check(s, false) }

var boundaries = slices.Concat(deliveryBoundaries, exitBoundaries, orderBoundaries, duplicateBoundaries)

func TestEveryAllowanceHasANeighbour(t *testing.T) {
	names := allowanceNames()
	for i, a := range declared {
		if !slices.ContainsFunc(boundaries, func(b boundary) bool { return b.allowance != 0 && b.allowance == 1<<i }) {
			t.Errorf("allowance %q has no neighbouring case that must fail", a.name)
		}
		if a.reason == "" || slices.Contains(names[i+1:], a.name) {
			t.Errorf("allowance %q needs a reason and a name of its own", a.name)
		}
	}
}

func TestAllowanceBoundaries(t *testing.T) {
	for _, b := range boundaries {
		a := b.allowance.first()
		t.Run(a.name+"/"+b.neighbour, func(t *testing.T) {
			violated := func(w *world) bool {
				return slices.ContainsFunc(w.broken, func(v Violation) bool { return v.Guarantee == b.guarantee })
			}
			if w := stage(t, exceptions, b.within); len(w.broken) > 0 || w.counts.Allowed[a.name] == 0 {
				t.Errorf("the case within has violations %v, and has needed %v", w.broken, w.counts.Allowed)
			}
			if w := stage(t, exceptions, b.outside); !violated(w) {
				t.Errorf("the neighbour has violations %v, want %q; it has needed %v", w.broken, b.guarantee, w.counts.Allowed)
			}

			others := slices.DeleteFunc(slices.Clone(exceptions), func(x Exception) bool { return x == a.exception })
			if a.exception != "" && !violated(stage(t, others, b.within)) {
				t.Errorf("the allowance applies although the plan does not expect the exception %s", a.exception)
			}
		})
	}
}

// scene is a world without running relays, in which a test writes the checker's inputs. Each action takes a second.
type scene struct {
	*world
	setup         *Setup
	first, second *process
}

func stage(t *testing.T, expect []Exception, check func(*scene)) (w *world) {
	synctest.Test(t, func(*testing.T) {
		w = newWorld(Plan{Setup: withStateTable(relay.WAL), Expect: expect}, new(atomic.Int64))
		defer w.pg.Close()
		w.plan.Setup.Sweep = time.Minute
		w.createSlots(w.slot())
		s := &scene{world: w, setup: &w.plan.Setup}
		s.first = s.addProcess()
		s.second = s.addProcess()
		check(s)
	})
	return w
}

func (s *scene) addProcess() *process {
	n := len(s.exited) + 1
	p := &process{n: n, w: s.world, host: fmt.Sprint("10.1.0.", n), mode: relay.WAL, after: checkpoint.Mark, started: time.Now(), ended: time.Now().Add(time.Hour)}
	s.configure(p, nil)
	s.exited = append(s.exited, p)
	s.hosts.Store(p.host, p)
	return p
}

func (s *scene) configure(p *process, settings Settings) {
	p.settings = settings
	p.routing = newRouting(*s.setup, settings)
}

// tick advances the time, and returns it.
func tick() time.Time {
	time.Sleep(time.Second)
	return time.Now()
}

// commit commits one row. All have the same key.
func (s *scene) commit(poison Poison) *expected {
	tick()
	rows, id := Write{Seed: uint64(len(s.committedEvents) + 1), Rows: 1, Keys: 1, Only: 1, Poison: poison}.rows(*s.setup)
	s.registerRows(rows, id, poison)
	txn := s.pg.Commit(rows...)
	s.committed(txn)
	e := s.eventsOf([]*pgfake.Txn{txn})[0]
	e.at = len(s.committedEvents)
	e.trace = s.ledger.traceLocked(e.row.EventID)
	s.committedEvents = append(s.committedEvents, e)
	return e
}

func (s *scene) event() *expected { return s.commit(NoPoison) }

// deleted commits a row that the application deletes.
func (s *scene) deleted() *expected {
	e := s.event()
	e.fate.Removed = true
	return e
}

// send records that the process has streamed the event, and that Kafka has acknowledged it.
func (s *scene) send(p *process, e *expected) record {
	a := s.ledger.beginLocked(e.trace, p, tick())
	a.produced = a.read
	a.answered = a.read
	a.streamed = true
	a.acked = true
	e.records++
	return record{expected: e, attempt: a, copy: e.records - 1}
}

// acting returns a history in which the process acts now.
func acting(p *process) pgfake.Activities { return pgfake.Activities{{Process: p.host, At: tick()}} }

// either returns the first value for the case within the allowance, and the second for its neighbour.
func either[T any](within bool, allowed, neighbour T) T {
	if within {
		return allowed
	}
	return neighbour
}
