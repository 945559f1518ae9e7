package simulation

import (
	"errors"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/relay"
	"walrelay/sink"
)

// checkExit verifies that the scenario has given a process a reason to exit.
func (w *world) checkExit(p *process, err error) {
	switch {
	case err == nil && !p.stopped.Load() && !p.last.Load():
		w.violate(Progress, "relay %d exited without an error or a signal", p.n)
	case err != nil && !w.allow(w.exitAllowances(p, err)):
		w.violate(Progress, "relay %d exited: %v", p.n, err)
	}
}

// exitAllowances returns the allowances for an error. The error only selects the facts that must justify it.
func (w *world) exitAllowances(p *process, err error) allowances {
	poison, halted := errors.AsType[*delivery.PoisonError](err)
	mode, unusable := errors.AsType[*postgres.ModeError](err)
	cannotPoll := p.mode == relay.WAL || w.storesKeep()
	switch {
	case refusedToHalt(err):
		return exitAtDeadLetters.when(p.settings.halts() && w.hadDeadLettersSince(p.started))
	case refusedToLeaveKeep(err):
		return exitLeavingKeep.when(p.after != checkpoint.Keep && w.keptSince(p.started) && (w.hadGap() || w.inHandover()))
	case refusedFirstBacklog(err):
		return exitAtBacklog.when(w.storedPhase() == "" && w.pg.Unmarked() > maxFirstBacklog)
	case errors.As(err, new(*delivery.PausedError)) && p.settings.halts():
		return exitAtPause.when(w.excused(exitPause, p.started))
	case halted:
		return w.haltAllowances(p, poison)
	case unusable && cannotPoll && mode.Cause == postgres.CauseNoProgress:
		return exitAtStreamError.when(w.excused(exitMode, time.Now()))
	case unusable && cannotPoll, errors.As(err, new(*slot.ChangedSlotError)): // a relay can recreate the old slot during its replacement
		return exitInGap.when(w.inGapSince(w.lastQuery(p)))
	case sink.Classify(err) == sink.Fatal: // the relay first waits for its other records, which an outage can prolong
		return exitAtKafkaError.when(w.excused(exitFatal, w.ledger.firstFatal(p)))
	case errors.As(err, new(*postgres.FatalError)):
		return exitInGap.when(p.after == checkpoint.Keep && w.inGap())
	case delivery.RoutineRestart(err) != nil:
		return 0
	}
	return w.shutdownAllowances(p, err)
}

// exitRoundTrips bounds the round trips between the query that finds a slot or publication unusable, and the exit.
const exitRoundTrips = 10

// lastQuery returns the earliest time of the query that makes a process exit now. A stalled connection prolongs its round trips.
func (w *world) lastQuery(p *process) time.Time {
	roundTrips := exitRoundTrips * 2 * w.plan.Setup.Delay
	since := time.Now().Add(-roundTrips)
	w.mu.Lock()
	defer w.mu.Unlock()

	for _, s := range slices.Backward(w.stalls) {
		if s.host == p.host && s.to.Add(time.Second).After(since) { // closing the stream takes a moment too
			since = s.from.Add(-roundTrips)
		}
	}
	return since
}

// maxFirstBacklog is the documented number of pending rows that a first start publishes without RELAY_EXISTING_ROWS.
const maxFirstBacklog = 10_000

func (w *world) haltAllowances(p *process, halt *delivery.PoisonError) allowances {
	event := w.haltedAt(halt)
	planned := w.poisonOf(event)
	if p.deadLetters() {
		_, inTable := w.pg.RowOf(event)
		return exitAtOversized.when(planned.kind == Huge && !inTable)
	}
	return exitAtPoison.when(planned.invalidWith(p.routing)) | exitAtRejection.when(w.ledger.rejected(event, p)) |
		exitAtTopic.when(sink.Classify(halt) == sink.Topic && w.excused(exitTopic, p.started))
}

// shutdownAllowances returns those for an error that needs no operator. None applies to the SIGTERM that ends the
// scenario, because nothing is in flight then.
func (w *world) shutdownAllowances(p *process, err error) allowances {
	if !p.stopped.Load() {
		return 0
	}
	since := time.Now().Add(-p.stopTime() - serverCheckInterval) // it may notice a failure only at its next check
	// The relay learns of a missing topic from the metadata, so the ledger has no attempt that a broker has refused.
	topicRefused := sink.Classify(err) == sink.Topic && w.excused(exitTopic, since)
	return secondSignal.when(p.aborted.Load()) | shutdownExpired.when(p.stopTime() >= p.settings.shutdownTimeout()) |
		shutdownFailed.when(w.failedSince(p, since) || topicRefused) |
		shutdownAtPoison.when(errors.As(err, new(*delivery.PublishError)) && w.holdsPoison(p))
}

// holdsPoison reports whether the process has read a poison row that it has yet to get past. If such a row was queued
// for its topic, it ends the session with a PublishError.
func (w *world) holdsPoison(p *process) bool {
	return slices.ContainsFunc(w.eventsOf(w.pg.Txns()), func(e *expected) bool {
		if !w.poisonOf(e.row.EventID).invalidWith(p.routing) {
			return false
		}
		read, fromWAL := w.ledger.lastRead(e.row.EventID, p)
		if fromWAL {
			return !e.fate.Confirmed
		}
		return read && e.fate.Settled.IsZero() && !e.fate.DeadLettered
	})
}

// failedSince reports whether a server, the network or the slot has failed the process since then.
func (w *world) failedSince(p *process, since time.Time) bool {
	failures := []time.Time{w.pg.LastFailure(p.host), w.postgresNet.LastFailure(p.host), w.kafkaNet.LastFailure(p.host), w.ledger.lastRefusal(p)}
	inGap := w.inGapSince(since)
	w.mu.Lock()
	defer w.mu.Unlock()
	stalled := slices.ContainsFunc(w.stalls, func(s stall) bool { return s.host == p.host && s.to.After(since) })
	return inGap || stalled || w.brokenInits[p.host].After(since) || slices.ContainsFunc(failures, since.Before)
}

// hadDeadLettersSince reports whether a dead letter has waited at any time since then.
func (w *world) hadDeadLettersSince(since time.Time) bool {
	return len(w.pg.DeadLetters()) > 0 || slices.ContainsFunc(w.eventsOf(w.pg.Txns()), func(e *expected) bool { return e.fate.Released.After(since) })
}

// exit is a class of relay error that needs an operator.
type exit uint8

const (
	exitMode exit = iota
	exitFatal
	exitTopic
	exitPause
)

// excuse records that a fault can cause the exit during the next d.
func (w *world) excuse(e exit, d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if until := time.Now().Add(d); until.After(w.excuses[e]) {
		w.excuses[e] = until
	}
}

// excused reports whether a fault that can cause the exit has lasted beyond the given time.
func (w *world) excused(e exit, at time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return at.Before(w.excuses[e])
}
