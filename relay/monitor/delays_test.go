package monitor

import (
	"errors"
	"strings"
	"testing"
	"time"

	"walrelay/postgres/slot"
	"walrelay/sink/topicdelay"
)

// Each rejection restarts the stream, so PostgreSQL is decoding whenever it is sampled.
func TestRejectingTopicIsBlamedInsteadOfTheWAL(t *testing.T) {
	snap := Snapshot{
		Progress:       Progress{Leader: true, Since: time.Now()},
		Delays:         []topicdelay.Delay{{Topic: "invoices", Cause: topicdelay.Rejected, Err: errors.New("INVALID_RECORD")}},
		CanPauseTopics: true,
	}

	s := &sample{
		HasLeader: true,
		Slot:      &SlotState{Status: slot.Status{At: time.Now()}},
		SlotLag:   &slotLag{Unconfirmed: 10 * time.Second, Unreceived: 10 * time.Second, Cause: slot.Stall{Text: "still decoding"}},
	}
	if todo := s.slotToDo(snap); todo != nil {
		t.Errorf("the stream is reported as late: %v", todo)
	}

	s.SlotLag.Unconfirmed = 2 * time.Minute
	todo := s.slotToDo(snap)
	if len(todo) != 1 || !strings.Contains(todo[0].Text, "invoices") || !strings.HasPrefix(todo[0].Command, "walrelay pause --topic invoices") {
		t.Errorf("the lag is explained by %v", todo)
	}

	s.Paused.Topics = map[string]time.Time{"invoices": time.Now()}
	if causes := delayCauses(snap, s); causes != nil {
		t.Errorf("a paused topic is reported: %v", causes)
	}
}
