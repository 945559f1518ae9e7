package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// After a restore, new rows reuse the ids of those that the checkpoint record lists, and an open transaction
// reuses their transaction id. The poll must not take the new rows for the listed ones.
func TestReusedIDIsPolledInOrder(t *testing.T) {
	setup := withStateTable(relay.Auto)
	setup.Exact = true
	setup.Delay = time.Millisecond
	setup.Mixed = true
	seed := uint64(1)
	for setup.mode(seed, 1) != relay.WAL || setup.mode(seed, 2) != relay.Polling {
		seed++
	}
	mustPass(t, Plan{Seed: seed, Setup: setup, Steps: steps([]Step{
		{6 * time.Second, Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
		{6050 * time.Millisecond, Kill{0, 4 * time.Second}},
		{6060 * time.Millisecond, Restore{Age: time.Second, Down: time.Second}},
		{9 * time.Second, Write{Seed: 2, Rows: 10, Keys: 1, Only: 1}},
	}, every(8*time.Second, 8200*time.Millisecond, 10*time.Millisecond, LongTransaction{10 * time.Second}))})
}

// A failover goes back to the relay's first start, and the slot is then replaced. If the standby shows that the
// relay has adopted a slot, it must also show which one.
func TestSlotReplacedAfterAnEarlyFailover(t *testing.T) {
	setup := withStateTable(relay.Auto)
	setup.Slot = true
	for txns := range 6 {
		mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
			{500 * time.Millisecond, Kill{0, 6 * time.Second}},
			{time.Second, Promote{Txns: txns, Down: time.Second}},
			{3 * time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
			{4 * time.Second, ReplaceSlot{}},
		}})
	}
}

// A restore undoes the mark with which the operator has discarded an event, so the relay must halt again.
func TestDiscardLostInARestore(t *testing.T) {
	setup := plain(checkpoint.Delete)
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{time.Second, Kill{0, 5 * time.Second}},
		{2 * time.Second, Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unreadable}},
		{12 * time.Second, Restore{Age: 7 * time.Second, Down: time.Second}},
	}})
	if r.Poison != 2 {
		t.Errorf("the relay has halted %d times, want 2\n%s", r.Poison, r.Log)
	}
}

// A restore goes back to before the first start. The running relay knows that the application deletes rows, so it
// recreates the slot at once. It must not take that slot for an inherited one, which has all pending rows.
func TestPendingRowsPrecedeASlotRecreatedAfterAnEarlyRestore(t *testing.T) { // seed 229686469
	const ms = time.Millisecond
	setup := withStateTable(relay.WAL)
	setup.Sweep = time.Second
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Only: 2, Delete: true}},
		{1900 * ms, Restore{1800 * ms, 3 * time.Second}},
		{2 * time.Second, Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
		{12 * time.Second, Write{Seed: 3, Rows: 1, Keys: 1, Only: 1}},
	}})
}

// After a restore, a relay must not wait for the rows of lost commits to become visible. It can take them for locked at
// first, because they follow another such row of their key.
func TestLostCommitsDoNotBlockTheSlot(t *testing.T) { // seed 56190069
	const s = time.Second
	setup := plain(checkpoint.Mark)
	setup.Slot = true
	mustPass(t, Plan{Setup: setup, Steps: steps(
		every(4200*time.Millisecond, 5*s, 10*time.Millisecond, Write{Rows: 60, Keys: 1}),
		[]Step{{s, Write{Seed: 1, Rows: 1, Keys: 1}}, {5500 * time.Millisecond, Restore{2 * s, s}}},
	), Expect: []Exception{Forgotten}})
}

// A restore makes the relay poll again. The slot then replays a row whose dead letter was discarded meanwhile. Its
// entry shows that the application did not delete the row, so the later rows of its key are not published again.
func TestDiscardedDeadLetterCausesNoResend(t *testing.T) { // seed 56190052
	const s, ms = time.Second, time.Millisecond
	setup := withStateTable(relay.Auto)
	setup.After = checkpoint.Delete
	setup.DeadLetters = true
	setup.Early = false
	r := mustPass(t, Plan{Seed: 56190052, Setup: setup, Steps: []Step{
		{2200 * ms, Restore{Age: 1500 * ms}},
		{2210 * ms, LongTransaction{40 * s}},
		{10 * s, Write{Seed: 1, Rows: 1, Only: 1, Keys: 1, Poison: TooLarge}},
		{35 * s, Write{Seed: 2, Rows: 1, Only: 1, Keys: 1}},
	}})
	if r.Records != 1 || !strings.Contains(r.Log, "discarded dead letters") {
		t.Errorf("%d records, want 1 and a discarded dead letter\n%s", r.Records, r.Log)
	}
}

// A failover undoes only the second mark of a row that was reset. The stream may pass the row, because its first mark remains.
func TestFailoverUndoesTheSecondMarkOfAResetRow(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.Sweep = 10 * s
	setup.Early = true
	mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed, Forgotten}, Steps: []Step{
		{0, AtCall{Limit: 560 * time.Millisecond}},
		{0, AtCall{1, Writes, s}},
		{0, Write{Seed: 1, Rows: 1, Keys: 1}},
		{2 * s, Unmark{1}},
		{2 * s, Write{Seed: 2, Rows: 1, Keys: 1, Delete: true}},
		{45 * s, Promote{Bare: true}},
	}})
}
