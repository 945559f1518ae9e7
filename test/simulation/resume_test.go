package simulation

import (
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/relay"
)

// A dead letter that PostgreSQL loses must be written again from the row, which is still pending.
func TestLostDeadLetterIsRecovered(t *testing.T) {
	const ms = time.Millisecond
	poison := Step{At: 3999 * ms, Do: Write{Seed: 2, Rows: 5, Keys: 1, Only: 1, Poison: Unroutable}}
	for name, fault := range map[string][]Step{
		// The backup, taken at 4 s, has all rows up to the checkpoint on Kafka, but no dead letter.
		"restore": {
			{At: 3999 * ms, Do: Write{Seed: 3, Rows: 3, Keys: 3}},
			{At: 4 * time.Second, Do: Housekeeping{}},
			few(6500 * ms),
			{At: 6600 * ms, Do: Restore{Age: 2 * time.Second}},
		},
		// The standby's slot is past the rows, and the periodic scan for pending rows is off.
		"failover": {{At: 6 * time.Second, Do: Housekeeping{}}, {At: 6500 * ms, Do: Promote{Bare: true}}},
	} {
		for _, setup := range withDeadLetters(slices.Concat(streams(), exactly(streams()))) {
			t.Run(name+"/"+short(setup), func(t *testing.T) {
				t.Parallel()
				mustPass(t, Plan{
					Setup:  setup,
					Expect: []Exception{Forgotten},
					Steps:  steps([]Step{{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}}, poison}, fault),
				})
			})
		}
	}
}

// The relay crashes after it has dead-lettered a key's second event, before it stores its progress.
// The next one publishes the dead letter first, and must not resend the first event after it.
func TestRetriedDeadLetterStaysNewest(t *testing.T) {
	setup := defaults()
	setup.Slot = true
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}},
		{At: 2 * time.Second, Do: Refuse{Err: kerr.InvalidRecord, Seed: 2, Row: 1, For: 5 * time.Second}},
		{At: 2 * time.Second, Do: LockState{For: 5 * time.Second}},
		{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 2, Keys: 1, Only: 1}},
		{At: 6 * time.Second, Do: Blackout{Relay: 0, Down: 2 * time.Second}},
		{At: 7 * time.Second, Do: review{}},
	}})
	if r.Read == 0 || r.Duplicates > 0 {
		t.Errorf("%d events published from the dead-letter table and %d duplicates, want 1 and 0\n%s", r.Read, r.Duplicates, r.Log)
	}
}

// The only way past a deleted row that cannot be dead-lettered is to advance the slot. The relay
// must not advise that while earlier unpublished events exist only in the WAL, as they would be
// lost.
func TestHaltLeavesNoEarlierEventInTheSlot(t *testing.T) {
	const ms = time.Millisecond
	halt := Step{At: 1600 * ms, Do: Write{Seed: 9, Rows: 1, Keys: 1, Only: 2, Poison: Huge, Delete: true}}
	withState := havingState(streams())
	mustPass(t, Plan{Setup: withDeadLetters(withState)[0], Steps: []Step{
		{At: time.Second, Do: LockTable{For: time.Second}},
		{At: 1100 * ms, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: Unroutable}},
		{At: 1200 * ms, Do: Write{Seed: 2, Rows: 5, Keys: 1, Only: 1, Delete: true}},
		halt,
	}})

	mustPass(t, Plan{Setup: withState[0], Steps: []Step{
		{At: time.Second, Do: Outage{Broker: -1, For: 30 * time.Second}},
		{At: 1200 * ms, Do: Write{Seed: 2, Rows: 5, Keys: 1, Delete: true}},
		halt,
	}})
}

// The relay crashes right after marking rows, and its successor must not resend them. If it did and
// lost the slot halfway, the key would end on an old event, because polling skips marked rows.
func TestMarkedRowsAreNotReplayed(t *testing.T) {
	const ms = time.Millisecond
	for _, setup := range havingState(settling(streams())) {
		r := mustPass(t, Plan{Setup: setup, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}},
			few(4 * time.Second), // the relay stores its position now, and is not due to again for a second
			{At: 4200 * ms, Do: Write{Seed: 2, Rows: 20, Keys: 1, Only: 1}},
			{At: 4500 * ms, Do: Blackout{Relay: 0, Down: time.Second}},
		}})
		if r.Duplicates > 0 {
			t.Errorf("%s: %d settled rows were published again", short(setup), r.Duplicates)
		}
	}
}

// A polling relay is disconnected with rows published but not marked. Another relay resends the
// first of them and crashes. The original relay must then resend the rest instead of just marking
// them, or the key would end on an older event.
func TestDisconnectedPollerForgetsUnsettledRows(t *testing.T) {
	setup := withStateTable(relay.Polling)
	setup.Relays = 2
	setup.BatchRows = 1
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 1100 * time.Millisecond, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 1100 * time.Millisecond, Do: LockRows{Rows: 1, For: 40 * time.Second}},
		{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
		{At: 4 * time.Second, Do: Refuse{Err: kerr.NotEnoughReplicas, Seed: 2, Row: 0, For: 6 * time.Second}},
		{At: 4 * time.Second, Do: Unplug{Relay: 0, For: 6 * time.Second}},
		{At: 9 * time.Second, Do: Kill{Relay: 1, Down: time.Minute}},
	}})
}

// After a period of polling, the slot resends deleted rows that an earlier process has published.
// Exactly-once must not duplicate them.
func TestDeletedRowsStayExactlyOnceAcrossPolling(t *testing.T) {
	const ms = time.Millisecond
	mustPass(t, Plan{Setup: withDeadLetters(exactly(havingState(streams())))[0], Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}},
		{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1, Poison: Unroutable}},
		{At: 4 * time.Second, Do: Write{Seed: 3, Rows: 1, Keys: 1, Only: 2, Poison: Huge, Delete: true}}, // the operator advances the slot
		{At: 4001 * ms, Do: Write{Seed: 4, Rows: 3, Keys: 3, Delete: true}},
		few(5 * time.Second), // publishing these by polling overwrites the checkpoint record on Kafka
	}})
}

// After polling, the slot streams a deleted row that polling may have missed, so the relay sends
// it. It must then resend the key's newer event, although that row is already marked as published.
func TestKeyEndsOnNewestAfterPolling(t *testing.T) {
	const ms = time.Millisecond
	mustPass(t, Plan{Setup: withDeadLetters(havingState(streams()))[0], Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}},
		{At: 4 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2, Poison: Huge, Delete: true}}, // the operator advances the slot
		{At: 4001 * ms, Do: Write{Seed: 3, Rows: 1, Keys: 1, Only: 1, Delete: true}},
		{At: 4002 * ms, Do: Write{Seed: 4, Rows: 1, Keys: 1, Only: 1}},
	}})
}

// After polling, the slot streams a deleted poison row, which blocks its key, and then rows of that
// key that polling has published. Those are already marked, so they cannot be dead-lettered.
func TestResentRowOfABlockedKey(t *testing.T) {
	const ms = time.Millisecond
	mustPass(t, Plan{Setup: withDeadLetters(havingState(streams()))[0], Steps: []Step{
		{At: time.Second, Do: Kill{Relay: 0, Down: 2 * time.Second}},
		{At: 1500 * ms, Do: Housekeeping{Noise: 10_000}},
		{At: 1600 * ms, Do: ReplaceSlot{}},
		{At: 2000 * ms, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: Unroutable, Delete: true}},
		{At: 2001 * ms, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
	}})
}

func TestSlotIsReplacedWhileTheStateIsLocked(t *testing.T) {
	mustPass(t, Plan{Setup: havingState(streams())[0], Steps: []Step{
		{At: time.Second, Do: LockState{For: time.Minute}},
		{At: 2 * time.Second, Do: Kill{Relay: 0, Down: 3 * time.Second}},
		{At: 3 * time.Second, Do: Write{Seed: 1, Rows: 50, Keys: 5}},
		{At: 4 * time.Second, Do: ReplaceSlot{}},
	}})
}
