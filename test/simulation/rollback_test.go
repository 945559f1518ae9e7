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
		{At: 6 * time.Second, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
		{At: 6050 * time.Millisecond, Do: Kill{Relay: 0, Down: 4 * time.Second}},
		{At: 6060 * time.Millisecond, Do: Restore{Age: time.Second, Down: time.Second}},
		{At: 9 * time.Second, Do: Write{Seed: 2, Rows: 10, Keys: 1, Only: 1}},
	}, every(8*time.Second, 8200*time.Millisecond, 10*time.Millisecond, LongTransaction{For: 10 * time.Second}))})
}

// A failover goes back to the relay's first start, and the slot is then replaced. If the standby shows that the
// relay has adopted a slot, it must also show which one.
func TestSlotReplacedAfterAnEarlyFailover(t *testing.T) {
	setup := withStateTable(relay.Auto)
	setup.Slot = true
	for txns := range 6 {
		mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
			{At: 500 * time.Millisecond, Do: Kill{Relay: 0, Down: 6 * time.Second}},
			{At: time.Second, Do: Promote{Txns: txns, Down: time.Second}},
			{At: 3 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
			{At: 4 * time.Second, Do: ReplaceSlot{}},
		}})
	}
}

// A restore undoes the mark with which the operator has discarded an event, so the relay must halt again.
func TestDiscardLostInARestore(t *testing.T) {
	setup := plain(checkpoint.Delete)
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{At: time.Second, Do: Kill{Relay: 0, Down: 5 * time.Second}},
		{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unreadable}},
		{At: 12 * time.Second, Do: Restore{Age: 7 * time.Second, Down: time.Second}},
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
		{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 2, Delete: true}},
		{At: 1900 * ms, Do: Restore{Age: 1800 * ms, Down: 3 * time.Second}},
		{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
		{At: 12 * time.Second, Do: Write{Seed: 3, Rows: 1, Keys: 1, Only: 1}},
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
		[]Step{{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1}}, {At: 5500 * time.Millisecond, Do: Restore{Age: 2 * s, Down: s}}},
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
		{At: 2200 * ms, Do: Restore{Age: 1500 * ms}},
		{At: 2210 * ms, Do: LongTransaction{For: 40 * s}},
		{At: 10 * s, Do: Write{Seed: 1, Rows: 1, Only: 1, Keys: 1, Poison: TooLarge}},
		{At: 35 * s, Do: Write{Seed: 2, Rows: 1, Only: 1, Keys: 1}},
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
		{At: 0, Do: AtCall{Limit: 560 * time.Millisecond}},
		{At: 0, Do: AtCall{N: 1, Of: Writes, Limit: s}},
		{At: 0, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
		{At: 2 * s, Do: Unmark{Rows: 1}},
		{At: 2 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Delete: true}},
		{At: 45 * s, Do: Promote{Bare: true}},
	}})
}
