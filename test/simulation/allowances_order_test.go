package simulation

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/relay"
)

var rowScope = Settings{"RELAY_POISON_SCOPE": string(relay.RowScope)}

// overtake lets the first process publish a new event, and then the second process an older one.
func (s *scene) overtake(older *expected) []record {
	return []record{s.send(s.first, s.event()), s.send(s.second, older)}
}

var orderBoundaries = []boundary{
	{allowance: concurrentRows, guarantee: Ordered, neighbour: "streamed", check: func(s *scene, within bool) {
		records := s.overtake(s.event())
		records[0].txn.Began = records[1].txn.Visible
		records[0].attempt.streamed = !within
		s.checkOrder(records)
	}},
	{allowance: concurrentRows, guarantee: Ordered, neighbour: "one after the other", check: func(s *scene, within bool) {
		records := s.overtake(s.event())
		records[0].txn.Began = records[1].txn.Visible.Add(either(within, 0, asyncFlush))
		records[0].attempt.streamed = false
		s.checkOrder(records)
	}},
	{allowance: rowScopeDeadLetter, guarantee: Ordered, neighbour: "the key is blocked", check: func(s *scene, within bool) {
		s.configure(s.first, either(within, rowScope, nil))
		older := s.event()
		s.setAside[older.row.EventID] = true
		s.checkOrder(s.overtake(older))
	}},
	{allowance: rowScopePoison, guarantee: Ordered, neighbour: "the settings make the row valid", check: func(s *scene, within bool) {
		s.setup.DeadLetters = true
		s.configure(s.first, rowScope.with(Settings{"OUTBOX_COLUMN_TOPIC": either(within, "", "-")}))
		s.configure(s.second, Settings{"OUTBOX_COLUMN_TOPIC": "-"})
		s.checkOrder(s.overtake(s.commit(Unroutable)))
	}},
	{allowance: rowScopePoison, guarantee: Ordered, neighbour: "the broker's error was temporary", check: func(s *scene, within bool) { // seed 452082684
		s.setup.DeadLetters = true
		s.configure(s.first, rowScope)
		older := s.event()
		failed := s.ledger.beginLocked(older.trace, s.first, tick())
		failed.answered = tick()
		failed.err = either(within, kerr.MessageTooLarge, kerr.NotEnoughReplicas)
		s.checkOrder(s.overtake(older))
	}},
	{allowance: otherDestination, guarantee: Ordered, neighbour: "only the later relay separates them", check: func(s *scene, within bool) {
		s.configure(either(within, s.first, s.second), Settings{"OUTBOX_COLUMN_PARTITION_KEY": "id"})
		s.checkOrder(s.overtake(s.event()))
	}},
	{allowance: deadLetteredApart, guarantee: Ordered, neighbour: "the newer event was no dead letter", check: func(s *scene, within bool) {
		s.configure(s.addProcess(), Settings{"OUTBOX_COLUMN_PARTITION_KEY": "id"})
		records := s.overtake(s.event())
		records[0].fate.DeadLettered = within
		s.checkOrder(records)
	}},
	{allowance: restoredRow, guarantee: Ordered, neighbour: "the newer row was restored", check: func(s *scene, within bool) {
		records := s.overtake(s.event())
		records[either(within, 1, 0)].fate.Returned = true
		s.checkOrder(records)
	}},
	{allowance: metGap, guarantee: Ordered, neighbour: "the table has the discarded row", check: func(s *scene, within bool) { // seed 81186891
		records := s.overtake(s.event())
		records[1].attempt.acked = false
		records[1].trace.discarded = true
		records[1].fate.Removed = within
		s.checkOrder(records)
	}},
	{allowance: metGap, guarantee: Ordered, neighbour: "the table has the row", check: func(s *scene, within bool) {
		older := s.inRecordedGap()
		older.fate.Removed = within
		s.checkOrder(s.overtake(older))
	}},
}
