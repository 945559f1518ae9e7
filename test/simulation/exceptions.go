package simulation

import (
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/sink"
)

// Exception is one of the three exceptions of docs/development/simulation.md. It belongs to an event, and applies whether
// that is published from the WAL, the outbox or the dead-letter table. This file holds all conditions.
type Exception string

const (
	Missed    Exception = "missed"    // the stream could not deliver the event in its turn
	Forgotten Exception = "forgotten" // the event was sent, but the record of that is gone
	Unfenced  Exception = "unfenced"  // at-least-once could not prevent another copy
)

var exceptions = []Exception{Missed, Forgotten, Unfenced}

// when returns x if it applies.
func (x Exception) when(applies bool) []Exception {
	if applies {
		return []Exception{x}
	}
	return nil
}

// excepted reports whether one of the exceptions that apply to e is among those that the plan expects, and counts it.
func (w *world) excepted(e *expected, applying ...[]Exception) bool {
	all := slices.Concat(applying...)
	i := slices.IndexFunc(all, func(x Exception) bool { return slices.Contains(w.plan.Expect, x) })
	if i < 0 {
		e.unexpected = all
		return false
	}
	if !slices.Contains(e.excepted, all[i]) {
		e.excepted = append(e.excepted, all[i])
		w.counts.Excepted.add(string(all[i]), 1)
	}
	return true
}

// walOnly reports whether the table cannot supply the event.
func (w *world) walOnly(e *expected) bool {
	return e.fate.Removed || w.plan.Setup.After == checkpoint.Keep
}

// missed applies if the event was outside the publication or older than the slot, if a failover or restore left
// the slot past it and made it pending again, or if it exists only in the WAL and met a gap or polling.
func (w *world) missed(e *expected) []Exception {
	return Missed.when(!e.fate.Streamed || e.marks.beforeSlot || e.marks.undone || e.fate.Returned ||
		w.walOnly(e) && (slices.ContainsFunc(w.gaps, e.within) || w.metPolling(e)))
}

// forgotten applies if the event may have that many duplicates. Each fault that loses the record of it permits one.
func (w *world) forgotten(e *expected, duplicates int) []Exception {
	renamed := slices.ContainsFunc(e.trace.attempts, func(a *attempt) bool { return a.process.names != e.trace.attempts[0].process.names })
	return Forgotten.when(duplicates <= e.marks.forgotten || renamed || w.replayedAfterPolling(e))
}

// replayedAfterPolling reports whether a slot can replay the event after a period of polling, in which a missing row
// may be published or deleted by its writer. Exactly-once stores which, except with RELAY_MODE=polling.
func (w *world) replayedAfterPolling(e *expected) bool {
	s := w.plan.Setup
	unknown := !s.Exact || w.polledOnly && (e.fate.Removed || s.After == checkpoint.Delete)
	return unknown && w.held(e) && w.plan.deletesRows() && w.metPolling(e)
}

// unfenced applies if a former leader could still read the event, if walrelay_state was locked, or if the Kafka
// client repeated the event after it had lost its producer state.
func (w *world) unfenced(e *expected) []Exception {
	return Unfenced.when(!w.plan.Setup.Exact && (w.buffered(e) || w.stateWasLocked(e) || w.lostProducerState(e)))
}

// unfencedLast extends unfenced to the cases that cause no further copy, but can make last follow newer: a late request
// of a former leader, a rejected redelivery of newer, and a takeover without walrelay_state.
func (w *world) unfencedLast(last, newer record) []Exception {
	sent := last.attempt
	late := !sent.produced.After(newer.attempt.produced) && (!sent.acked || sent.process != newer.attempt.process)
	rejected := slices.ContainsFunc(newer.trace.attempts, func(a *attempt) bool { return a.failedWith(sink.Row) && a.answered.After(newer.attempt.produced) })
	return append(w.unfenced(last.expected), Unfenced.when(!w.plan.Setup.Exact && (late || rejected || !w.plan.Setup.State))...)
}

// silenceLimit is how long, after a status interval, a relay trusts a silent replication connection. After a longer
// silence it must verify the connection before it publishes what arrives.
const silenceLimit = 6 * time.Second

// buffered reports whether the event could wait in the socket buffers of a relay that lost its lock during a stall
// which was too short to notice.
func (w *world) buffered(e *expected) bool {
	s := w.plan.Setup
	return slices.ContainsFunc(w.stalls, func(st stall) bool {
		replaced := w.pg.Checker().OtherLeader(st.host, st.from, st.to.Add(time.Second)) || !s.State && s.Relays > 1
		return replaced && st.to.Sub(st.from) <= silenceLimit+s.Status && e.txn.End > st.after && !e.txn.CommitTime.After(st.to)
	})
}

// stateWasLocked reports whether a lock on walrelay_state kept a relay from storing or claiming its progress past
// the event. The relay notices the end of the lock at its next check of the server.
func (w *world) stateWasLocked(e *expected) bool {
	life := e.life()
	life.from = life.from.Add(-serverCheckInterval)
	return slices.ContainsFunc(w.stateLocks, life.overlaps)
}

func (w *world) lostProducerState(e *expected) bool {
	return e.records > e.trace.produced() && slices.ContainsFunc(e.trace.attempts, func(a *attempt) bool {
		return !a.produced.IsZero() && slices.ContainsFunc(w.epochResets, interval{a.produced, a.answered}.overlaps)
	})
}

func (w *world) metPolling(e *expected) bool {
	life := e.life()
	return w.pg.Checker().OtherPoller("", life.from, life.to)
}

// life lasts from the commit until a relay last read the event, or until now if Kafka does not have it.
func (e *expected) life() interval {
	if e.records == 0 {
		return interval{e.txn.CommitTime, time.Now()}
	}
	return interval{e.txn.CommitTime, slices.MaxFunc(e.trace.attempts, func(a, b *attempt) int { return a.read.Compare(b.read) }).read}
}
