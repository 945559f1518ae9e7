package simulation

import (
	"slices"
	"time"

	"walrelay/checkpoint"
)

// script builds the steps of a small plan.
type script struct {
	*generator
	troubles
	plan Plan
}

func (s *script) add(actions ...Action) {
	for _, a := range actions {
		s.plan.Steps = append(s.plan.Steps, Step{At: 0, Do: a})
	}
}

func (s *script) addOneOf(kinds []fault) {
	if len(kinds) > 0 {
		s.add(pick(s.generator, kinds)(s.generator))
	}
}

func (s *script) last() Action { return s.plan.Steps[len(s.plan.Steps)-1].Do }

func (s *script) wait(waits ...wait) { s.add(pick(s.generator, waits)(s.generator)...) }

func (g *generator) smallSteps(p Plan) Plan {
	s := &script{generator: g, troubles: g.drawTroubles(p), plan: p}
	s.firstStart()
	if !g.one(4) { // some faults need a row that is already published
		s.add(s.rows.lone(), AtCall{Limit: time.Second + 30*p.Setup.Delay})
	}
	for range 1 + g.IntN(2) {
		s.episode()
	}
	return s.plan
}

// firstStart may interrupt the first session, and write rows that precede the slot.
func (s *script) firstStart() {
	setup := s.plan.Setup
	if !setup.Slot && (!setup.State || s.one(3)) { // without walrelay_state, only this start creates a slot
		s.wait(duringStart, atWrite)
		if (setup.After != checkpoint.Keep || setup.publishesOld()) && s.one(2) {
			s.commit()
		}
		s.stop()
	}
	s.add(AwaitLeader{})
}

// episode begins with something that keeps the relay from its ordinary path, writes rows, and stops sessions that hold them.
func (s *script) episode() {
	if len(s.obstacles) > 0 && !s.one(5) {
		s.addOneOf(s.obstacles)
		s.wait(atOnce, briefly, duringStart)
	}

	moves := slices.Repeat([]func(){s.stop}, 1+s.IntN(3))
	if len(s.detours) > 0 && !s.one(4) {
		moves = slices.Insert(moves, s.IntN(len(moves)+1), s.detour)
	}

	for i, move := range moves {
		if i == 0 || !s.one(3) {
			s.write()
		}
		move()
	}

	s.wait(atOnce, briefly, untilQuiet)
	if s.attentive && s.one(2) {
		s.add(Attend{})
	}
}

// write commits a transaction, and waits until a relay has done part of its work.
func (s *script) write() {
	if !s.one(4) { // otherwise the rows may wait for a relay that is down, and the next steps miss their moment
		s.add(AwaitLeader{})
	}
	if !s.one(5) { // a relay stores its progress at most once a second, so it will not do so for the next rows
		s.add(s.rows.lone(), AtCall{Limit: 100*time.Millisecond + 10*s.plan.Setup.Delay})
	}

	w, lockedFor := s.commit()
	switch {
	case s.deadLetters && (w.Poison != NoPoison && !s.one(3) || s.one(6)):
		s.wait(atDeadLetter)
	case lockedFor > 0 && s.one(2):
		s.wait(justAfter, briefly, briefly, untilQuiet)
	default:
		s.wait(atOnce, atAck, atAck, atWrite, atWrite, justAfter, justAfter, justAfter)
	}
}

func (s *script) commit() (w Write, lockedFor time.Duration) {
	w, lockedFor = s.rows.next(s.generator)
	if lockedFor > 0 {
		s.add(LockedWrite{Write: w, For: lockedFor})
	} else {
		s.add(w)
	}
	return w, lockedFor
}

// detour makes the relay leave the stream, which takes it several sessions to undo. It may write rows in each, or stop it.
func (s *script) detour() {
	s.addOneOf(s.detours)
	hasStages := s.plan.Setup.State
	switch s.last().(type) {
	case Unmark, ChangeAfter:
		hasStages = false
	}
	if s.one(2) {
		s.wait(briefly, duringStart)
		s.addOneOf(pick(s.generator, [][]fault{s.detours, s.obstacles}))
	}

	s.commit()
	if hasStages && !s.one(3) {
		s.followStages()
	} else {
		s.followSessions()
	}
	s.wait(atOnce, atAck, atWrite, atWrite, atRead)
}

// followStages acts when a gap opens, when the relay begins to poll and to copy, and when the gap closes.
func (s *script) followStages() {
	stages := 4
	if setup := s.plan.Setup; setup.After == checkpoint.Keep && !setup.MarksByHand { // walrelay slot recover leaves the phase alone
		stages = 2
	}

	for range stages {
		s.add(AtCall{N: 1, Of: Stages, Limit: longestLock + s.plan.Setup.Retry})
		if s.one(2) {
			s.commit()
		}
		if s.one(4) {
			s.addOneOf(s.stops)
		}
	}
}

func (s *script) followSessions() {
	for range 1 + s.IntN(4) {
		s.add(AtCall{N: 1, Of: Leads, Limit: s.plan.Setup.Retry + 3*patience})
		if s.one(2) {
			s.commit()
		}
		if s.one(3) {
			s.wait(atWrite)
			s.addOneOf(s.stops)
		}
	}
}

// stop ends a session. With a standby, it often lets that take over and then stops it too, so that the first relay returns.
func (s *script) stop() {
	if s.plan.Setup.Relays > 1 && s.one(2) {
		s.add(ToCaller{Fault: Unplug{Relay: 0, For: 1500*time.Millisecond + 20*s.plan.Setup.Delay}})
		s.add(AtCall{N: 1, Of: Leads, Limit: patience})
		s.wait(atFirstAck, atFirstAck, atFirstAck, atAck, atWrite, untilQuiet)
		s.add(ToCaller{Fault: pick(s.generator, []Action{Kill{Relay: 0, Down: 8 * time.Second}, Unplug{Relay: 0, For: 8 * time.Second}})})
	} else {
		s.addOneOf(s.stops)
	}
	if _, reconfigured := s.last().(Reconfigure); reconfigured { // the operator is there anyway
		s.add(Attend{})
	} else if s.attentive && !s.one(4) {
		s.wait(atOnce, atOnce, duringStart)
		s.add(Attend{})
	}
	s.wait(atOnce, briefly, untilQuiet, atAck, atWrite, duringStart, duringStart, duringStart)
}

// wait draws the steps that precede the next action.
type wait func(*generator) []Action

// patience is how long a step waits for a call, which covers the restart of a relay and a few retries.
const patience = 4 * time.Second

func atOnce(*generator) []Action { return nil }

func briefly(g *generator) []Action {
	return []Action{AtCall{Limit: g.between(0, 1500*time.Millisecond).Truncate(time.Millisecond)}}
}

// justAfter lets a relay publish a small transaction, and not yet store its progress.
func justAfter(*generator) []Action { return []Action{AtCall{Limit: 300 * time.Millisecond}} }

// untilQuiet leaves time for the operator's review of the dead letters.
func untilQuiet(g *generator) []Action {
	return []Action{AtCall{Limit: g.between(time.Second, reviewInterval+time.Second).Truncate(time.Millisecond)}}
}

func atAck(g *generator) []Action {
	return []Action{AtCall{N: 1 + g.skewed(4), Of: Acks, Limit: patience}}
}

func atFirstAck(*generator) []Action { return []Action{AtCall{N: 1, Of: Acks, Limit: patience}} }

func atWrite(g *generator) []Action {
	return []Action{AtCall{N: 1 + g.skewed(5), Of: Writes, Limit: patience}}
}

func atDeadLetter(*generator) []Action {
	return []Action{AtCall{N: 1, Of: DeadLetterWrites, Limit: 2 * patience}}
}

func atRead(g *generator) []Action {
	return []Action{AtCall{N: 1 + g.IntN(40), Of: Reads | Writes, Limit: time.Second}}
}

// duringStart waits for the next session, and then for one of the calls of its start.
func duringStart(g *generator) []Action {
	return append([]Action{AtCall{N: 1, Of: Leads, Limit: patience}}, pick(g, []wait{atOnce, atWrite, atRead})(g)...)
}
