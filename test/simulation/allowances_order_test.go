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
	{concurrentRows, Ordered, "streamed", func(s *scene, within bool) {
		records := s.overtake(s.event())
		records[0].txn.Began = records[1].txn.Visible
		records[0].attempt.streamed = !within
		s.checkOrder(records)
	}},
	{concurrentRows, Ordered, "one after the other", func(s *scene, within bool) {
		records := s.overtake(s.event())
		records[0].txn.Began = records[1].txn.Visible.Add(either(within, 0, asyncFlush))
		records[0].attempt.streamed = false
		s.checkOrder(records)
	}},
	{rowScopeLetter, Ordered, "the key is blocked", func(s *scene, within bool) {
		s.configure(s.first, either(within, rowScope, nil))
		older := s.event()
		s.setAside[older.row.EventID] = true
		s.checkOrder(s.overtake(older))
	}},
	{rowScopePoison, Ordered, "the settings make the row valid", func(s *scene, within bool) {
		s.setup.DeadLetters = true
		s.configure(s.first, rowScope.with(Settings{"OUTBOX_COLUMN_TOPIC": either(within, "", "-")}))
		s.configure(s.second, Settings{"OUTBOX_COLUMN_TOPIC": "-"})
		s.checkOrder(s.overtake(s.commit(Unroutable)))
	}},
	{rowScopePoison, Ordered, "the broker's error was temporary", func(s *scene, within bool) { // seed 452082684
		s.setup.DeadLetters = true
		s.configure(s.first, rowScope)
		older := s.event()
		failed := s.ledger.beginLocked(older.trace, s.first, tick())
		failed.answered = tick()
		failed.err = either(within, kerr.MessageTooLarge, kerr.NotEnoughReplicas)
		s.checkOrder(s.overtake(older))
	}},
	{otherDestination, Ordered, "only the later relay separates them", func(s *scene, within bool) {
		s.configure(either(within, s.first, s.second), Settings{"OUTBOX_COLUMN_PARTITION_KEY": "id"})
		s.checkOrder(s.overtake(s.event()))
	}},
	{deadLetteredApart, Ordered, "the newer event was no dead letter", func(s *scene, within bool) {
		s.configure(s.addProcess(), Settings{"OUTBOX_COLUMN_PARTITION_KEY": "id"})
		records := s.overtake(s.event())
		records[0].fate.DeadLettered = within
		s.checkOrder(records)
	}},
	{restoredRow, Ordered, "the newer row was restored", func(s *scene, within bool) {
		records := s.overtake(s.event())
		records[either(within, 1, 0)].fate.Returned = true
		s.checkOrder(records)
	}},
	{metGap, Ordered, "the table has the discarded row", func(s *scene, within bool) { // seed 81186891
		records := s.overtake(s.event())
		records[1].attempt.acked = false
		records[1].trace.discarded = true
		records[1].fate.Removed = within
		s.checkOrder(records)
	}},
	{metGap, Ordered, "the table has the row", func(s *scene, within bool) {
		older := s.inRecordedGap()
		older.fate.Removed = within
		s.checkOrder(s.overtake(older))
	}},
}
