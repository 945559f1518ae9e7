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
		{s, Write{Seed: 1, Rows: 5, Keys: 1}}, {6 * s, Kill{0, 6 * s}}, {7 * s, Write{Seed: 2, Rows: 20, Keys: 1}},
		{9 * s, ReplaceSlot{}}, {20 * s, Write{Seed: 3, Rows: 5, Keys: 1}},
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
			{s, Write{Seed: 1, Rows: 5, Keys: 1}}, {6 * s, Kill{0, 6 * s}}, {7 * s, Write{Seed: 2, Rows: 20, Keys: 1}}, {9 * s, DropSlot{}},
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
		{800 * ms, DropSlot{}}, {820 * ms, Write{Seed: 1, Rows: 1, Keys: 1, How: Slow, Late: 3000 * ms}}, {2700 * ms, Terminate{}},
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
			{s, Kill{0, 2 * s}}, {2 * s, DropSlot{}}, {2 * s, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Slow, Late: 3 * s}},
			{4 * s, Kill{0, 2 * s}}, {8 * s, Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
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
		{0, LongTransaction{3 * s}},
		{s, Unplug{0, 10 * s}},
		{30 * s, Write{Seed: 2, Rows: 2, Keys: 1, Delete: true}},
		{60 * s, Kill{1, time.Minute}},
		{60*s + 5*time.Millisecond, Write{Seed: 3, Rows: 3, Keys: 1, Delete: true}},
		{70 * s, Write{Seed: 4, Rows: 1, Keys: 1, Delete: true}},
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
		{0, AtCall{1, Reads, s}},
		{0, Write{Seed: 471583904759809, Rows: 1, Keys: 1, Only: 1, How: Hidden}}, // the seed hides it for over two seconds
		{0, Kill{0, 0}},
		{2 * s, Kill{0, 0}},
		{5 * s, Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
	}})
	if !strings.Contains(r.Log, "rows were not in the stream") {
		t.Errorf("the scan has not found the row\n%s", r.Log)
	}
}
