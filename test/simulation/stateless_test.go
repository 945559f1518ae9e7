package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// Without walrelay_state, a relay cannot notice that the slot was replaced while it was down. It must warn of that.
func TestUndetectableGapIsAnnounced(t *testing.T) {
	const s = time.Second
	p := Plan{Setup: plain(checkpoint.Keep), Expect: []Exception{Missed}, Steps: []Step{
		{At: s, Do: Write{Seed: 1, Rows: 5, Keys: 1}}, {At: 6 * s, Do: Kill{Relay: 0, Down: 6 * s}}, {At: 7 * s, Do: Write{Seed: 2, Rows: 20, Keys: 1}},
		{At: 9 * s, Do: ReplaceSlot{}}, {At: 20 * s, Do: Write{Seed: 3, Rows: 5, Keys: 1}},
	}}
	if r := mustPass(t, p); r.Excepted[string(Missed)] != 20 || strings.Count(r.Log, "gaps cannot be detected") != r.Processes {
		t.Errorf("exceptions: %v; want 20 missed events, and one warning from each process\n%s", r.Excepted, r.Log)
	}
}

// A relay without walrelay_state exits if its slot is gone. Its advice must recover every event.
func TestAdviceRecoversFromALostSlotWithoutState(t *testing.T) { // seed 883340333
	const s = time.Second
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete, checkpoint.Keep} {
		r := mustPass(t, Plan{Setup: plain(after), Steps: []Step{
			{At: s, Do: Write{Seed: 1, Rows: 5, Keys: 1}}, {At: 6 * s, Do: Kill{Relay: 0, Down: 6 * s}}, {
				At: 7 * s,
				Do: Write{Seed: 2, Rows: 20, Keys: 1},
			}, {At: 9 * s, Do: DropSlot{}},
		}})
		if r.Records != 25 {
			t.Errorf("%s: %d records, want 25\n%s", after, r.Records, r.Log)
		}
	}
}

// The SQL connection is idle while the creation of a slot waits, and may be gone by the end. If the
// slot remained, a standby would stream from it and leave out the row that committed meanwhile.
func TestSlotThatLacksRowsIsDroppedWithoutTheSQLConnection(t *testing.T) { // seed 14227040
	const ms = time.Millisecond
	setup := plain(checkpoint.Delete)
	setup.Relays = 2
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 800 * ms, Do: DropSlot{}}, {At: 820 * ms, Do: Write{Seed: 1, Rows: 1, Keys: 1, How: Slow, Late: 3000 * ms}}, {At: 2700 * ms, Do: Terminate{}},
	}})
	if r.Records != 1 || !strings.Contains(r.Log, "it was just created") {
		t.Errorf("%d records, want 1 and a dropped slot\n%s", r.Records, r.Log)
	}
}

// PostgreSQL finishes the slot of a relay that was killed while it waited for a writer. Only walrelay_state can tell the
// next relay that the slot lacks that writer's row. Without it, the row is late, and comes from the reconciliation scan.
func TestSlotOfAKilledRelayLacksRows(t *testing.T) { // seed 1609873687
	const s = time.Second
	for _, hasState := range []bool{false, true} {
		p := Plan{Setup: withStateTable(relay.WAL), Steps: []Step{
			{At: s, Do: Kill{Relay: 0, Down: 2 * s}}, {At: 2 * s, Do: DropSlot{}}, {At: 2 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Slow, Late: 3 * s}},
			{At: 4 * s, Do: Kill{Relay: 0, Down: 2 * s}}, {At: 8 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
		}}

		p.Setup.State = hasState
		p.Setup.Sweep = 10 * s
		if !hasState {
			p.Expect = []Exception{Missed}
		}
		if r := mustPass(t, p); r.Records != 2 || r.Excepted[string(Missed)] != len(p.Expect) {
			t.Errorf("state %t: %d records, and the exceptions %v\n%s", hasState, r.Records, r.Excepted, r.Log)
		}
	}
}

// The first relay is disconnected while it creates the slot. The standby streams for a minute, and is killed. The first
// relay must not take the slot for the one that it was creating, because only the slot has the deleted rows.
func TestFormerCreatorKeepsTheSlotOfItsSuccessor(t *testing.T) {
	const s = time.Second
	setup := plain(checkpoint.Mark)
	setup.Relays = 2
	setup.Early = true
	setup.Delay = time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 0, Do: LongTransaction{For: 3 * s}},
		{At: s, Do: Unplug{Relay: 0, For: 10 * s}},
		{At: 30 * s, Do: Write{Seed: 2, Rows: 2, Keys: 1, Delete: true}},
		{At: 60 * s, Do: Kill{Relay: 1, Down: time.Minute}},
		{At: 60*s + 5*time.Millisecond, Do: Write{Seed: 3, Rows: 3, Keys: 1, Delete: true}},
		{At: 70 * s, Do: Write{Seed: 4, Rows: 1, Keys: 1, Delete: true}},
	}})
	if r.Records != 6 {
		t.Errorf("%d records, want 6\n%s", r.Records, r.Log)
	}
}

// A relay is killed while it creates the slot. A commit from before its start is not visible yet, so no relay sees that the slot lacks it.
func TestInterruptedCreationMissesAnInvisibleCommit(t *testing.T) {
	const s = time.Second
	setup := plain(checkpoint.Mark)
	setup.Slot = false
	setup.Early = true
	setup.Sweep = 10 * s
	setup.Delay = time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Missed}, Steps: []Step{
		{At: 0, Do: AtCall{N: 1, Of: Reads, Limit: s}},
		{At: 0, Do: Write{Seed: 471583904759809, Rows: 1, Keys: 1, Only: 1, How: Hidden}}, // the seed hides it for over two seconds
		{At: 0, Do: Kill{Relay: 0}},
		{At: 2 * s, Do: Kill{Relay: 0}},
		{At: 5 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
	}})
	if !strings.Contains(r.Log, "rows were not in the stream") {
		t.Errorf("the scan has not found the row\n%s", r.Log)
	}
}
