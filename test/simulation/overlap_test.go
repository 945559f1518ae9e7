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
		{2000 * ms, Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
		{3000 * ms, Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
		{3040 * ms, Write{Seed: 3, Rows: 3, Keys: 1, Only: 1}},
		{3110 * ms, Kill{0, 3 * time.Second}},
		{4000 * ms, Write{Seed: 4, Rows: 3, Keys: 1, Only: 1}},
		{5000 * ms, Unpublish{3 * time.Second}},
		{5500 * ms, Write{Seed: 5, Rows: 3, Keys: 1, Only: 1}},
		{20 * time.Second, DropSlot{}},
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
		{0, Write{Seed: 1, Rows: 3, Keys: 1}},                                            // so that the relay polls at first
		{700 * ms, Write{Seed: 4, Rows: 3, Keys: 1, How: Hidden, Late: 4 * time.Second}}, // so that no progress is stored
		{701 * ms, Write{Seed: 2, Rows: 3, Keys: 2, Delete: true}},
		{1700 * ms, Terminate{Replication: true}},
		{2200 * ms, Write{Seed: 3, Rows: 3, Keys: 2}},
		{2700 * ms, Kill{0, time.Second}},
	}})
}
