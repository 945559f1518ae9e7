package reshard

import (
	"strings"
	"testing"

	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

func TestCheckSettings(t *testing.T) {
	own := state.Settings{Delivery: "exactly-once", AfterPublish: "mark"}
	for name, c := range map[string]struct {
		phase   state.Phase
		stored  state.Settings
		refusal string
	}{
		"never led":      {phase: state.Unknown},
		"same settings":  {phase: state.Streaming, stored: own},
		"none stored":    {phase: state.Polling, refusal: "no relay has stored"},
		"other delivery": {state.Streaming, state.Settings{Delivery: "at-least-once", AfterPublish: "mark"}, "last ran with RELAY_DELIVERY=at-least-once"},
	} {
		old := oldShards{
			{state: state.State{Phase: state.Streaming}, settings: own},
			{slots: &slot.Manager{Outbox: &table.Outbox{}}, state: state.State{Phase: c.phase}, settings: c.stored},
		}
		err := (&change{options: Options{Settings: own}}).checkSettings(old)
		if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: got %v, want %q", name, err, c.refusal)
		}
	}
}

func TestSummaryOfOldShards(t *testing.T) {
	old := oldShards{
		{slot: slot.Status{Slot: true, ConfirmedFlush: 20}, state: state.State{Phase: state.Streaming}, record: state.SlotRecord{DeletedAt: 7}},
		{slot: slot.Status{ConfirmedFlush: 19}, record: state.SlotRecord{DeletedAt: 3}},
	}
	if lagging := old.before(20); len(lagging) != 1 || lagging[0].slot.ConfirmedFlush != 19 || old[0].slot.ConfirmedFlush != 20 {
		t.Errorf("before(20) = %+v, want only the second shard and an unchanged receiver", lagging)
	}
	if old.neverLed() != 1 || old.deletedAt() != 7 {
		t.Errorf("neverLed = %d and deletedAt = %d, want 1 and 7", old.neverLed(), old.deletedAt())
	}
	if !old.hasSlot() || old[1:].hasSlot() || old.streaming() {
		t.Error("only the first shard has a slot, so the table is not streaming")
	}
}
