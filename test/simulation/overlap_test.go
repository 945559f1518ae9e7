package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// The relay polls at its first start, streams and deletes some rows, and crashes before it has stored them as settled.
// After another period of polling, the slot replays those rows. Their absence must not be blamed on the application,
// or the polled rows of their keys are published again, and the disk guard keeps the slot for a week.
func TestOwnDeletesBetweenTwoPeriodsOfPolling(t *testing.T) {
	const ms = time.Millisecond
	setup := withStateTable(relay.Auto)
	setup.After = checkpoint.Delete
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 2000 * ms, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
		{At: 3000 * ms, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
		{At: 3040 * ms, Do: Write{Seed: 3, Rows: 3, Keys: 1, Only: 1}},
		{At: 3110 * ms, Do: Kill{Relay: 0, Down: 3 * time.Second}},
		{At: 4000 * ms, Do: Write{Seed: 4, Rows: 3, Keys: 1, Only: 1}},
		{At: 5000 * ms, Do: Unpublish{For: 3 * time.Second}},
		{At: 5500 * ms, Do: Write{Seed: 5, Rows: 3, Keys: 1, Only: 1}},
		{At: 20 * time.Second, Do: DropSlot{}},
	}})
	if r.Duplicates > 0 || strings.Contains(r.Log, "recovery=incomplete") {
		t.Errorf("got %d duplicates, want none, and every gap recovered from the table:\n%s", r.Duplicates, r.Log)
	}
}

// The stream publishes rows that their writer deleted while the relay polled, and its session ends before it has stored
// that progress. The next session's checkpoint records must still list them, because only its process knows them otherwise.
func TestDeletedRowsStayInTheCheckpointRecord(t *testing.T) {
	const ms = time.Millisecond
	setup := withStateTable(relay.Auto)
	setup.Exact = true
	setup.Delay = ms
	setup.Status = 5 * time.Second
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 0, Do: Write{Seed: 1, Rows: 3, Keys: 1}},                                            // so that the relay polls at first
		{At: 700 * ms, Do: Write{Seed: 4, Rows: 3, Keys: 1, How: Hidden, Late: 4 * time.Second}}, // so that no progress is stored
		{At: 701 * ms, Do: Write{Seed: 2, Rows: 3, Keys: 2, Delete: true}},
		{At: 1700 * ms, Do: Terminate{Replication: true}},
		{At: 2200 * ms, Do: Write{Seed: 3, Rows: 3, Keys: 2}},
		{At: 2700 * ms, Do: Kill{Relay: 0, Down: time.Second}},
	}})
}
