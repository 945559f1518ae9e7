package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

var toHalt = Reconfigure{Set: Settings{"RELAY_ON_POISON": string(relay.Halt)}, Kill: true}

// The slot replays an event whose dead letter is published. Only the dead-letter table shows that, so a relay that halts must read it too.
func TestHaltingRelaySkipsAPublishedDeadLetter(t *testing.T) {
	const s = time.Second
	setup := plain(checkpoint.Mark)
	setup.Extended = true
	setup.DeadLetters = true
	setup.Delay = time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: s, Do: Reconfigure{Set: Settings{allowList: "own.*"}, For: 6 * s, Kill: true}},
		{At: 4 * s, Do: LockedWrite{Write: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}, For: 30 * s}}, // the lock keeps it unconfirmed
		{At: 20 * s, Do: toHalt},
	}})
	if r.Duplicates > 0 || !strings.Contains(r.Log, "published dead letters") {
		t.Errorf("%d duplicates, or no dead letter was published\n%s", r.Duplicates, r.Log)
	}
}

// A relay that halts must not ask the operator to discard an event a second time, which would cost the rest of its transaction.
func TestHaltingRelaySkipsADiscardedDeadLetter(t *testing.T) {
	const s = time.Second
	setup := plain(checkpoint.Delete)
	setup.Extended = true
	setup.DeadLetters = true
	setup.Delay = time.Millisecond
	setup.Review = time.Hour
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: s, Do: LockedWrite{Write: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}, For: 10 * s}}, // keeps the next one unconfirmed
		{At: 2 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 2, Poison: Unroutable}},
		{At: 4 * s, Do: toHalt},
		{At: 4*s + s/2, Do: Attend{}},
	}})
	if r.Poison > 0 || !strings.Contains(r.Log, "row dead-lettered") {
		t.Errorf("the relay has halted %d times, or wrote no dead letter\n%s", r.Poison, r.Log)
	}
}

// The operator marks the row at which a relay has halted, and later resets it. A slot that a crash rewinds may pass that row again.
func TestStreamPassesARowThatTheOperatorHadMarked(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.WAL)
	setup.Slot = true
	setup.Sweep = 10 * s
	setup.Delay = time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: Unroutable}},
		{At: 10 * s, Do: Unmark{Rows: 1}},
		{At: 11 * s, Do: Crash{Down: s / 10}},
	}})
	if r.Poison != 2 {
		t.Errorf("the relay has halted %d times, want once for the stream and once for the scan\n%s", r.Poison, r.Log)
	}
}
