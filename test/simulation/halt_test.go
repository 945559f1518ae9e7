package simulation

import (
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// Neither a deleted oversized row nor the oversized message after it can be dead-lettered. The stream reaches
// the message before the row's dead letter has failed, but the relay must halt at the row first.
func TestTwoOversizedEventsHaltInOrder(t *testing.T) { // seed 736592390
	setup := withStateTable(relay.WAL)
	setup.After, setup.Messages, setup.DeadLetters, setup.Extended = checkpoint.Keep, true, true, true
	setup.Exact, setup.Slot, setup.Delay = true, true, 30*time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{time.Second, Write{Seed: 0x2be7820600018, Rows: 1, Size: 16, Keys: 1, Others: 30, Poison: Huge, Delete: true}},
		{1100 * time.Millisecond, Write{Seed: 0x2be7820600017, Rows: 3, Size: 10, Keys: 8, Poison: Huge}},
	}})
	if r.Poison != 2 {
		t.Errorf("the relay has halted %d times, want 2\n%s", r.Poison, r.Log)
	}
}

// The operator discards the row at which the relay has halted, and then enables dead-lettering. The row gets no
// dead letter, so it must not block its key.
func TestDiscardedRowDoesNotBlockItsKey(t *testing.T) { // seed 736592624
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
		setup := withStateTable(relay.WAL)
		setup.After, setup.DeadLetters, setup.Slot = after, true, true
		mustPass(t, Plan{Setup: setup, Settings: Settings{"RELAY_ON_POISON": "halt"}, Steps: []Step{
			{2 * time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: TooLarge}},
			{3 * time.Second, Reconfigure{Set: Settings{"RELAY_ON_POISON": ""}}},
			{7 * time.Second, Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
		}})
	}
}
