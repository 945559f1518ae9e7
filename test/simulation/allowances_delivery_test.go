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
	{discardedEvent, Delivered, "another event is discarded", func(s *scene, within bool) {
		missing := s.event()
		sent := s.send(s.first, s.event())
		s.ledger.discard(either(within, missing, sent.expected).row.EventID)
		s.checkDelivery(s.committedEvents)
	}},
	{commitRolledBack, Faithful, "committed after the failover", func(s *scene, within bool) {
		before := tick()
		r := s.send(s.first, s.event())
		s.lastRollback = either(within, tick(), before)
		s.checkLostCommit(r)
	}},
	{commitUnflushed, Faithful, "streamed", func(s *scene, within bool) {
		r := s.send(s.first, s.event())
		r.attempt.streamed = !within
		s.history.Restarts = pgfake.Activities{{At: r.txn.CommitTime.Add(asyncFlush)}}
		s.checkLostCommit(r)
	}},
	{unacknowledged, Delivered, "the transaction was aborted", func(s *scene, within bool) {
		e := s.event()
		e.trace.presumed = true
		e.records = either(within, 1, 0)
		s.checkDelivery(s.committedEvents)
	}},
	{rejectedCopy, NothingDropped, "no broker has answered", func(s *scene, within bool) {
		id := s.event().row.EventID
		s.ledger.copies[id] = copyOutcome{rejected: within}
		s.checkCopies([]outbox.EventID{id})
	}},
	{feignedLoss, Faithful, "another error", func(s *scene, within bool) {
		s.plan.Steps = []Step{{0, ProduceError{Err: either(within, kerr.UnknownProducerID, kerr.NotEnoughReplicas)}}}
		s.log.add([]byte("kafka lost acknowledged records"))
		s.checkKafkaLossReport()
	}},
	{unusedSlot, Delivered, "the slot is in use", func(s *scene, within bool) {
		s.first.after = checkpoint.Keep
		s.history.Skips = []pgfake.Skip{{Activity: acting(s.first)[0], Unused: within}}
		s.checkSkips(nil)
	}},

	{deletesUnknown, Delivered, "keep", func(s *scene, within bool) {
		s.setup.After = either(within, checkpoint.Mark, checkpoint.Keep)
		s.inRecordedGap()
		s.checkLogged(gapLine)
	}},
	{unverifiedRange, Delivered, "no dead letter was undone", func(s *scene, within bool) {
		s.inRecordedGap().marks.undone = within
		s.checkLogged(unverifiedLine)
	}},
	{unreportedPolls, Delivered, "the last leader streams", func(s *scene, within bool) {
		s.deleted()
		s.history.Polls = acting(s.first)
		s.endedPolling = within
		s.checkLogged("")
	}},
	{unrecordedSlot, Delivered, "the slot is recorded", func(s *scene, within bool) {
		s.inRecordedGap()
		s.gaps[0].unrecorded = within
		s.checkLogged("")
	}},
	{unrecordedSlot, Delivered, "no warning without walrelay_state", func(s *scene, within bool) {
		s.inRecordedGap()
		s.setup.State = false
		s.gaps[0].unrecorded = true
		s.checkLogged(either(within, "gaps cannot be detected", ""))
	}},

	{pendingWithoutScan, Progress, "the scan is enabled", func(s *scene, within bool) {
		s.setup.Sweep = either(within, 0, time.Minute)
		s.forget(s.event().row.EventID, forgottenByReset)
		s.awaitTables()
	}},
	{discardWhileHalted, Progress, "the request is a retry", func(s *scene, within bool) {
		s.configure(s.first, Settings{"RELAY_ON_POISON": string(relay.Halt)})
		s.replicas = []*replica{{now: s.first}}
		e := s.event()
		s.pg.DeadLetterRow(e.row.ID)
		s.pg.Request(map[outbox.EventID]string{e.row.EventID: either(within, "discard", "retry")})
		s.awaitTables()
	}},

	{outsidePublication, Delivered, "the table has the row", func(s *scene, within bool) {
		e := s.event()
		e.fate.Streamed = false
		e.fate.Removed = within
		s.checkLogged(incompleteLine)
	}},
	{metPolling, Delivered, "no poll has followed the commit, and a relay streams at the end", func(s *scene, within bool) {
		s.deleted()
		s.endedPolling = within
		s.checkLogged("")
	}},
	{olderThanSlot, Delivered, "a stream has confirmed the event", func(s *scene, within bool) {
		e := s.deleted()
		e.marks.beforeSlot = true
		e.fate.Confirmed = !within
		s.checkLogged(incompleteLine)
	}},
	{undoneByRollback, Delivered, "the event was no dead letter", func(s *scene, within bool) {
		e := s.deleted()
		e.marks.undone = true
		e.fate.Confirmed = true
		e.fate.DeadLettered = within
		s.lastRollback = tick()
		s.checkLogged(incompleteLine)
	}},
	{metGap, Delivered, "not reported", func(s *scene, within bool) {
		s.inRecordedGap()
		s.checkLogged(either(within, incompleteLine, ""))
	}},
	{metGap, Delivered, "committed after the gap", func(s *scene, within bool) {
		s.inRecordedGap()
		s.gaps[0].open = within
		s.checkLogged(incompleteLine)
	}},
	{metGap, Delivered, "the disk was low, but no relay has dropped the slot", func(s *scene, within bool) {
		s.inRecordedGap()
		s.gaps[0].threat = !within
		s.checkLogged(incompleteLine)
	}},
	{metGap, Delivered, "committed after the change from keep", func(s *scene, within bool) {
		s.setup.After = checkpoint.Keep
		s.setup.LeavesKeep = true
		s.sampleKeep()
		s.inRecordedGap().fate.Removed = false
		s.marking.Store(!within)
		s.sampleKeep()
		s.checkLogged(incompleteLine)
	}},
	{metPolling, Delivered, "polled before the commit", func(s *scene, within bool) {
		before := acting(s.first)
		s.deleted()
		s.history.Polls = either(within, acting(s.first), before)
		s.checkLogged(incompleteLine)
	}},
	{lateWithoutScan, Delivered, "the row is marked", func(s *scene, within bool) {
		e := s.event()
		s.setup.Sweep = 0
		e.marks.beforeSlot = true
		e.fate.Settled = either(within, time.Time{}, tick())
		s.checkDelivery(s.committedEvents)
	}},
	{markedAsKept, Delivered, "the slot is recorded", func(s *scene, within bool) {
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
