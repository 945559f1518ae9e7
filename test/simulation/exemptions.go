package simulation

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/relay"
	"walrelay/sink"
)

// An exemption is a documented limit that excuses a failed check. This file holds all of them, and
// docs/simulation.md describes the limit behind each.
type exemption string

const (
	none exemption = ""

	discarded       exemption = "discarded"
	republished     exemption = "republished"
	walGap          exemption = "wal-gap"
	polledDelete    exemption = "polled-delete"
	notInStream     exemption = "not-in-stream"
	tableOrder      exemption = "table-order"
	rejectedRecord  exemption = "rejected-record"
	lostCommit      exemption = "lost-commit"
	lostProgress    exemption = "lost-progress"
	lostDeadLetter  exemption = "lost-dead-letter"
	lostRelease     exemption = "lost-release"
	noState         exemption = "no-state"
	leaderChange    exemption = "leader-change"
	formerLeader    exemption = "former-leader"
	replayCut       exemption = "interrupted-replay"
	producerEpoch   exemption = "producer-epoch"
	operatorNeeded  exemption = "operator-needed"
	interruptedStop exemption = "interrupted-stop"
)

var exemptions = []exemption{
	discarded, republished, walGap, polledDelete, notInStream, tableOrder, rejectedRecord, lostCommit, lostProgress,
	lostDeadLetter, lostRelease, noState, leaderChange, formerLeader, replayCut, producerEpoch, operatorNeeded, interruptedStop,
}

// exempt counts x and reports whether it is an exemption.
func (w *world) exempt(x exemption) bool {
	if x == none {
		return false
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.counts.Exempted.add(string(x), 1)
	return true
}

// lossExemption excuses a committed event that is not on Kafka.
func (w *world) lossExemption(e *expected) exemption {
	walOnly := e.fate.Removed || w.plan.Setup.After == checkpoint.Keep
	switch {
	case e.trace.discarded:
		return discarded
	case w.onlySweepFinds(e) && (walOnly || w.plan.Setup.Sweep == 0):
		return notInStream
	case !walOnly:
		return none
	case e.fate.DeadLettered && w.unsettledByRollback(e) && (w.log.reportedRange(e.txn.Final) || w.lostSlotRecord || w.polledOnly):
		return lostDeadLetter
	}
	return w.gapExemption(e)
}

// gapExemption excuses an event that could be read only from the WAL, if the scenario left the
// relay without a usable slot for it.
func (w *world) gapExemption(e *expected) exemption {
	for _, g := range w.gaps {
		switch {
		case !g.contains(e):
		case g.initial || w.polledOnly:
			return polledDelete
		case w.log.reportedGap(e.txn.Final):
			return walGap
		}
	}
	// The publication applies at the insert, so an omitted row can commit after the fault has ended.
	if !e.fate.Streamed && w.log.reportedGap(e.txn.Final) {
		return walGap
	}
	return none
}

// outsideStream reports whether the event was not in the publication, or is older than a slot that
// someone else created before the relay's first start.
func (w *world) outsideStream(e *expected) bool {
	return !e.fate.Streamed || e.txn.CommitTime.Before(w.adoptedSlot)
}

// onlySweepFinds reports whether only the periodic scan for pending rows (the sweep) can find the
// event: it is never streamed, and nothing in walrelay_state shows the relay that rows were missed.
func (w *world) onlySweepFinds(e *expected) bool {
	beforeFirstStream := slices.ContainsFunc(w.gaps, func(g gap) bool { return g.initial && g.contains(e) })
	inheritedSlot := w.plan.Setup.Slot || !w.adoptedSlot.IsZero() || w.lostSlotRecord
	return !e.fate.Streamed && (!w.plan.Setup.State || beforeFirstStream && inheritedSlot) || e.txn.CommitTime.Before(w.adoptedSlot)
}

// mayStayPending reports whether only the periodic scan for pending rows would find the event, and
// RELAY_SWEEP_INTERVAL disables that scan.
func (w *world) mayStayPending(e *expected) bool {
	return w.plan.Setup.Sweep == 0 && (w.onlySweepFinds(e) || w.unmarked[e.row.EventID])
}

// lostCommitExemption excuses a record of a transaction that PostgreSQL no longer has. A crash loses
// only unflushed commits, which can be polled but are never streamed.
func (w *world) lostCommitExemption(r record) exemption {
	if w.rollbacksIn(r.txn.CommitTime, time.Now()) > 0 || !r.attempt.streamed && w.pg.RestartedSince(r.txn.CommitTime, r.txn.CommitTime.Add(asyncFlush)) {
		return lostCommit
	}
	return none
}

// orderExemption excuses a record that follows a newer event of its key.
func (w *world) orderExemption(older, newer record) exemption {
	// Row ids follow commit order only if the second writer starts after the first is visible.
	concurrent := older.txn != newer.txn && !newer.txn.Began.After(older.txn.Visible)
	switch {
	case concurrent && !newer.attempt.streamed:
		return tableOrder
	case w.outsideStream(older.expected):
		return notInStream
	case older.fate.Returned, w.unsettledByRollback(older.expected) && !older.attempt.streamed:
		return lostProgress
	case older.fate.Removed && !newer.attempt.streamed && (older.attempt.streamed || older.fate.DeadLettered):
		return polledDelete
	case w.plan.Setup.After == checkpoint.Keep && !older.attempt.streamed && w.gapExemption(older.expected) != none:
		return walGap // the older event was published by a manual recovery
	}
	return none
}

// rejectedAfter reports whether a broker rejected a batch with the event, for its content, at or
// after the given time.
func rejectedAfter(t *trace, at time.Time) bool {
	return slices.ContainsFunc(t.attempts, func(a *attempt) bool { return a.failedWith(sink.Row) && !a.answered.Before(at) })
}

// staleKeyExemption excuses a duplicate that is its key's last record although newer precedes it.
func (w *world) staleKeyExemption(last, newer record) exemption {
	if x := w.orderExemption(last, newer); x != none {
		return x
	}
	sent := last.attempt
	afterPolling := w.overlapExemption(last.expected, sent) != none
	switch {
	case w.unmarked[last.row.EventID] && !sent.streamed:
		return republished
	case rejectedAfter(newer.trace, sent.produced):
		return rejectedRecord
	case !sent.produced.After(newer.attempt.produced) && (!sent.acked || sent.process != newer.attempt.process):
		return formerLeader // last was produced before newer, but reached the broker after it
	case !w.plan.Setup.State && w.plan.Setup.Relays > 1 && sent.process != newer.attempt.process,
		!newer.attempt.streamed && w.resumesAtSlot(sent, last.txn.CommitTime):
		return noState
	case afterPolling && w.pg.Checker().OtherLeader(sent.process.host, sent.read, time.Now()):
		return replayCut
	case sent.streamed && (afterPolling || w.replaysSettled(sent, newer)) &&
		slices.ContainsFunc(w.gaps, func(g gap) bool { return g.contains(newer.expected) && (g.open || g.to.After(sent.read)) }):
		return replayCut
	case newer.fate.Removed && !sent.streamed,
		afterPolling && (w.plan.Setup.Exact || w.deadLettered || len(w.pauses) > 0 || w.outsideStream(newer.expected)):
		return polledDelete
	case w.releaseWasLost(last, newer):
		return lostRelease
	}
	return w.formerLeaderExemption(sent)
}

// releaseWasLost reports whether, with keep, a failover made the published dead letter last pending
// again, and left newer in a reported range with neither a dead letter nor a slot that streams it.
func (w *world) releaseWasLost(last, newer record) bool {
	return w.plan.Setup.After == checkpoint.Keep && last.fate.DeadLettered && !last.attempt.streamed &&
		w.rollbacksIn(newer.txn.CommitTime, last.attempt.read) > 0 && w.unsettledByRollback(newer.expected) && w.log.reportedRange(newer.txn.Final)
}

// replaysSettled reports whether the stream that resent replay may also have had to resend r,
// although r is not pending in the table. Normally it does not, because it resumes at the position
// in walrelay_state, which is past every row that the relay has marked or deleted.
func (w *world) replaysSettled(replay *attempt, r record) bool {
	since := r.attempt.read
	return r.fate.Removed || w.plan.Setup.After == checkpoint.Keep || w.resumesAtSlot(replay, since) ||
		w.rollbacksIn(since, replay.read) > 0 || slices.ContainsFunc(w.stateLocks, interval{r.attempt.process.started, replay.read}.overlaps)
}

// formerLeaderExemption excuses rows that were in the socket buffers of a stalled connection and
// arrived after another relay had taken over.
func (w *world) formerLeaderExemption(a *attempt) exemption {
	for _, s := range w.stalls {
		if s.host == a.process.host && a.streamed && !a.read.Before(s.to) && a.read.Sub(s.to) < time.Second && w.pg.Checker().OtherLeader(s.host, s.from, a.read) {
			return formerLeader
		}
	}
	return none
}

// exactlyOnceExemption excuses a duplicate in exactly-once delivery. Each failover or restore that
// lost WAL excuses one copy.
func (w *world) exactlyOnceExemption(r record) exemption {
	switch {
	case w.unmarked[r.row.EventID] && !r.attempt.streamed:
		return republished
	case r.copy <= w.rollbacksIn(r.txn.CommitTime, r.attempt.read):
		return lostProgress
	case w.resumesAtSlot(r.attempt, r.txn.CommitTime):
		return noState
	}
	return w.overlapExemption(r.expected, r.attempt)
}

// overlapExemption excuses a duplicate that arises when the slot streams rows from a period of
// polling. If such a row is no longer in the table, only the process that polled knows whether it
// was published or deleted first by the application, so other processes send it. Exactly-once
// stores that knowledge, except with RELAY_MODE=polling.
func (w *world) overlapExemption(e *expected, a *attempt) exemption {
	s := w.plan.Setup
	excused := false
	switch {
	case !a.streamed || !w.plan.deletesRows():
	case !s.Exact: // at-least-once also resends the later rows of a deleted row's key
		excused = w.pg.Checker().OtherPoller("", e.txn.CommitTime, a.read)
	case w.polledOnly && (e.fate.Removed || s.After == checkpoint.Delete):
		excused = w.pg.Checker().OtherPoller(a.process.host, e.txn.CommitTime, a.read)
	}
	if excused {
		return polledDelete
	}
	return none
}

// resumesAtSlot reports whether the attempt's relay had to resume at the slot's possibly outdated
// LSN instead of a position in walrelay_state: either PostgreSQL restarted and that table does not
// exist, or the relay was configured with another slot or publication.
func (w *world) resumesAtSlot(a *attempt, since time.Time) bool {
	renamed := a.process.names != a.event.attempts[0].process.names
	return a.streamed && (renamed || !w.plan.Setup.State && w.pg.RestartedSince(since, a.read))
}

// redeliveryExemption excuses an attempt to publish an event that was known to be published.
func (w *world) redeliveryExemption(e *expected, a *attempt, known time.Time) exemption {
	switch {
	case w.unmarked[e.row.EventID] && !a.streamed:
		return republished
	case w.rollbacksIn(known, a.read) > 0:
		return lostProgress
	case w.resumesAtSlot(a, known):
		return noState
	}
	return cmp.Or(w.overlapExemption(e, a), w.formerLeaderExemption(a))
}

// reconnectExemption excuses a process that resends an event for which it has an acknowledgement.
func (w *world) reconnectExemption(e *expected, previous, a *attempt) exemption {
	switch {
	case w.pg.Checker().OtherLeader(a.process.host, previous.read, a.read):
		return leaderChange
	case slices.ContainsFunc(w.stateLocks, interval{a.process.started, a.read}.overlaps):
		return noState // with walrelay_state locked, the relay could not rule out another leader
	}
	return w.redeliveryExemption(e, a, previous.read)
}

// clientRetryExemption excuses a duplicate that the Kafka client wrote by itself, because its
// producer epoch changed while the record was in flight.
func (w *world) clientRetryExemption(r record) exemption {
	for _, a := range r.trace.attempts {
		if !a.produced.IsZero() && slices.ContainsFunc(w.epochResets, interval{a.produced, a.answered}.overlaps) {
			return producerEpoch
		}
	}
	return none
}

// exitExemption excuses a relay that exits with an error other than a planned poison row.
func (w *world) exitExemption(p *process, err error) exemption {
	poison, halted := errors.AsType[*delivery.PoisonError](err)
	mode, unusable := errors.AsType[*postgres.ModeError](err)
	_, fatal := errors.AsType[*postgres.FatalError](err)
	switch {
	case halted:
		if !p.deadLetters() && (sink.Classify(err) == sink.Topic || w.ledger.rejected(eventOfRow(poison.Row), p)) {
			return operatorNeeded
		}
	case unusable && p.mode == relay.WAL:
		if stuck := mode.Cause == "no_progress"; stuck && w.excused(exitMode) || !stuck && w.inGap() {
			return operatorNeeded
		}
	case sink.Classify(err) == sink.Fatal:
		if w.excused(exitFatal) {
			return operatorNeeded
		}
	case fatal && w.plan.Setup.After == checkpoint.Keep && w.inGap(), w.refusedFirstBacklog(err):
		return operatorNeeded
	case fatal, delivery.RoutineRestart(err) != nil:
	case p.stopped.Load() && (p.aborted.Load() || p.stopTime() >= p.settings.shutdownTimeout() || w.faulted.Load()):
		return interruptedStop
	}
	return none
}
