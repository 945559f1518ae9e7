package simulation

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

const (
	unverifiedLine = "slot=walrelay from_lsn=0/0 to_lsn=F/0"
	gapLine        = unverifiedLine + " recovery=table"
	incompleteLine = unverifiedLine + " recovery=incomplete"
)

// checkLogged checks the delivery of all events, given one log line.
func (s *scene) checkLogged(line string) {
	s.log.add([]byte(line))
	s.gaps = s.actualGaps()
	s.checkDelivery(s.committedEvents)
}

// inRecordedGap commits a deleted row while the slot is unusable, and walrelay_state has a record of it.
func (s *scene) inRecordedGap() *expected {
	s.addGap(gap{interval: lasting(0)})
	return s.deleted()
}

var deliveryBoundaries = []boundary{
	{allowance: discardedEvent, guarantee: Delivered, neighbour: "another event is discarded", check: func(s *scene, within bool) {
		missing := s.event()
		sent := s.send(s.first, s.event())
		s.ledger.discard(either(within, missing, sent.expected).row.EventID)
		s.checkDelivery(s.committedEvents)
	}},
	{allowance: commitRolledBack, guarantee: Faithful, neighbour: "committed after the failover", check: func(s *scene, within bool) {
		before := tick()
		r := s.send(s.first, s.event())
		s.lastRollback = either(within, tick(), before)
		s.checkLostCommit(r)
	}},
	{allowance: commitUnflushed, guarantee: Faithful, neighbour: "streamed", check: func(s *scene, within bool) {
		r := s.send(s.first, s.event())
		r.attempt.streamed = !within
		s.history.Restarts = pgfake.Activities{{At: r.txn.CommitTime.Add(asyncFlush)}}
		s.checkLostCommit(r)
	}},
	{allowance: unacknowledged, guarantee: Delivered, neighbour: "the transaction was aborted", check: func(s *scene, within bool) {
		e := s.event()
		e.trace.presumed = true
		e.records = either(within, 1, 0)
		s.checkDelivery(s.committedEvents)
	}},
	{allowance: rejectedCopy, guarantee: NothingDropped, neighbour: "no broker has answered", check: func(s *scene, within bool) {
		id := s.event().row.EventID
		s.ledger.copies[id] = copyOutcome{rejected: within}
		s.checkCopies([]outbox.EventID{id})
	}},
	{allowance: feignedLoss, guarantee: Faithful, neighbour: "another error", check: func(s *scene, within bool) {
		s.plan.Steps = []Step{{At: 0, Do: ProduceError{Err: either(within, kerr.UnknownProducerID, kerr.NotEnoughReplicas)}}}
		s.log.add([]byte("kafka lost acknowledged records"))
		s.checkKafkaLossReport()
	}},
	{allowance: unusedSlot, guarantee: Delivered, neighbour: "the slot is in use", check: func(s *scene, within bool) {
		s.first.after = checkpoint.Keep
		s.history.Skips = []pgfake.Skip{{Activity: acting(s.first)[0], Unused: within}}
		s.checkSkips(nil)
	}},

	{allowance: deletesUnknown, guarantee: Delivered, neighbour: "keep", check: func(s *scene, within bool) {
		s.setup.After = either(within, checkpoint.Mark, checkpoint.Keep)
		s.inRecordedGap()
		s.checkLogged(gapLine)
	}},
	{allowance: unverifiedRange, guarantee: Delivered, neighbour: "no dead letter was undone", check: func(s *scene, within bool) {
		s.inRecordedGap().marks.undone = within
		s.checkLogged(unverifiedLine)
	}},
	{allowance: unreportedPolls, guarantee: Delivered, neighbour: "the last leader streams", check: func(s *scene, within bool) {
		s.deleted()
		s.history.Polls = acting(s.first)
		s.endedPolling = within
		s.checkLogged("")
	}},
	{allowance: unrecordedSlot, guarantee: Delivered, neighbour: "the slot is recorded", check: func(s *scene, within bool) {
		s.inRecordedGap()
		s.gaps[0].unrecorded = within
		s.checkLogged("")
	}},
	{allowance: unrecordedSlot, guarantee: Delivered, neighbour: "no warning without walrelay_state", check: func(s *scene, within bool) {
		s.inRecordedGap()
		s.setup.State = false
		s.gaps[0].unrecorded = true
		s.checkLogged(either(within, "gaps cannot be detected", ""))
	}},

	{allowance: pendingWithoutScan, guarantee: Progress, neighbour: "the scan is enabled", check: func(s *scene, within bool) {
		s.setup.Sweep = either(within, 0, time.Minute)
		s.forget(s.event().row.EventID, forgottenByReset)
		s.awaitTables()
	}},
	{allowance: discardWhileHalted, guarantee: Progress, neighbour: "the request is a retry", check: func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_ON_POISON": string(relay.Halt)})
		s.replicas = []*replica{{now: s.first}}
		e := s.event()
		s.pg.DeadLetterRow(e.row.ID)
		s.pg.Request(map[outbox.EventID]string{e.row.EventID: either(within, "discard", "retry")})
		s.awaitTables()
	}},

	{allowance: outsidePublication, guarantee: Delivered, neighbour: "the table has the row", check: func(s *scene, within bool) {
		e := s.event()
		e.fate.Streamed = false
		e.fate.Removed = within
		s.checkLogged(incompleteLine)
	}},
	{allowance: metPolling, guarantee: Delivered, neighbour: "no poll has followed the commit, and a relay streams at the end",
		check: func(s *scene, within bool) {
			s.deleted()
			s.endedPolling = within
			s.checkLogged("")
		}},
	{allowance: olderThanSlot, guarantee: Delivered, neighbour: "a stream has confirmed the event", check: func(s *scene, within bool) {
		e := s.deleted()
		e.marks.beforeSlot = true
		e.fate.Confirmed = !within
		s.checkLogged(incompleteLine)
	}},
	{allowance: undoneByRollback, guarantee: Delivered, neighbour: "the event was no dead letter", check: func(s *scene, within bool) {
		e := s.deleted()
		e.marks.undone = true
		e.fate.Confirmed = true
		e.fate.DeadLettered = within
		s.lastRollback = tick()
		s.checkLogged(incompleteLine)
	}},
	{allowance: metGap, guarantee: Delivered, neighbour: "not reported", check: func(s *scene, within bool) {
		s.inRecordedGap()
		s.checkLogged(either(within, incompleteLine, ""))
	}},
	{allowance: metGap, guarantee: Delivered, neighbour: "committed after the gap", check: func(s *scene, within bool) {
		s.inRecordedGap()
		s.gaps[0].open = within
		s.checkLogged(incompleteLine)
	}},
	{allowance: metGap, guarantee: Delivered, neighbour: "the disk was low, but no relay has dropped the slot", check: func(s *scene, within bool) {
		s.inRecordedGap()
		s.gaps[0].threat = !within
		s.checkLogged(incompleteLine)
	}},
	{allowance: metGap, guarantee: Delivered, neighbour: "committed after the change from keep", check: func(s *scene, within bool) {
		s.setup.After = checkpoint.Keep
		s.setup.LeavesKeep = true
		s.sampleKeep()
		s.inRecordedGap().fate.Removed = false
		s.marking.Store(!within)
		s.sampleKeep()
		s.checkLogged(incompleteLine)
	}},
	{allowance: metPolling, guarantee: Delivered, neighbour: "polled before the commit", check: func(s *scene, within bool) {
		before := acting(s.first)
		s.deleted()
		s.history.Polls = either(within, acting(s.first), before)
		s.checkLogged(incompleteLine)
	}},
	{allowance: lateWithoutScan, guarantee: Delivered, neighbour: "the row is marked", check: func(s *scene, within bool) {
		e := s.event()
		s.setup.Sweep = 0
		e.marks.beforeSlot = true
		e.fate.Settled = either(within, time.Time{}, tick())
		s.checkDelivery(s.committedEvents)
	}},
	{allowance: markedAsKept, guarantee: Delivered, neighbour: "the slot is recorded", check: func(s *scene, within bool) {
		s.setup.After = checkpoint.Keep
		s.setup.LeavesKeep = true
		e := s.inRecordedGap()
		s.gaps[0].unrecorded = within
		s.checkServerViolations([]pgfake.Violation{{Guarantee: Delivered, Settled: e.row.EventID}}, s.byID())
	}},
}

// awaitTables is awaitRecovery without the slots.
func (s *scene) awaitTables() {
	remaining, needed := s.remainingTableWork(s.optionalRows())
	if remaining != "" {
		s.violate(Progress, "%s", remaining)
	}
	s.allow(needed)
}

func (s *scene) byID() map[outbox.EventID]*expected {
	byID := make(map[outbox.EventID]*expected)
	for _, e := range s.committedEvents {
		byID[e.row.EventID] = e
	}
	return byID
}
