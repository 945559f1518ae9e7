package simulation

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

const changeComplete = "the change from RELAY_AFTER_PUBLISH=keep is complete"

func leavingKeep(exact bool) Setup {
	s := withStateTable(relay.WAL)
	s.After = checkpoint.Keep
	s.LeavesKeep = true
	s.Slot = true
	s.DeadLetters = true
	s.Sweep = time.Second
	s.Exact = exact
	s.Delay = time.Millisecond
	return s
}

// A relay on a distant database needs longer to reconnect than a standby needs to take over.
func TestLeavingKeepWithAStandby(t *testing.T) {
	s := leavingKeep(false)
	s.Relays = 2
	s.Delay = 100 * time.Millisecond
	r := mustPass(t, Plan{Setup: s, Steps: []Step{
		{At: 10 * time.Second, Do: Write{Seed: 1, Rows: 5, Keys: 2}},
		{At: 15 * time.Second, Do: ChangeAfter{To: checkpoint.Mark}},
	}})
	if n := strings.Count(r.Log, changeComplete); n != 1 {
		t.Errorf("the change was completed %d times, want once:\n%s", n, r.Log)
	}
}

// No row that keep has published is published again, and afterwards the relay recovers from a lost slot by itself.
func TestLeavingKeep(t *testing.T) {
	const s = time.Second
	toMark := ChangeAfter{To: checkpoint.Mark, Pause: s}
	toKeep := ChangeAfter{To: checkpoint.Keep, Pause: s}
	for name, c := range map[string]struct {
		relays, shards int
		steps          []Step
	}{
		"one relay":          {relays: 1},
		"rollout":            {relays: 2},
		"shards":             {relays: 1, shards: 3},
		"dead letters":       {relays: 1, steps: []Step{{At: 2 * s, Do: Write{Seed: 1, Rows: 9, Keys: 2, Poison: Unroutable}}}},
		"many rows":          {relays: 1, steps: []Step{{At: 2 * s, Do: Write{Seed: 1, Rows: 10_500, Keys: 50}}}},
		"invisible commit":   {relays: 1, steps: []Step{{At: 4 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1, How: Hidden, Late: 12 * s}}}},
		"late stream":        {relays: 1, steps: []Step{{At: 4 * s, Do: BusyWalsender{For: 10 * s}}}},
		"crash meanwhile":    {relays: 1, steps: []Step{{At: 6*s + s/2, Do: Kill{Relay: 0, Down: s}}}},
		"rollback meanwhile": {relays: 1, steps: []Step{{At: 6*s + s/2, Do: toKeep}, {At: 12 * s, Do: toMark}}},
		"rollback later":     {relays: 2, steps: []Step{{At: 12 * s, Do: toKeep}, {At: 18 * s, Do: toMark}}},
	} {
		for _, exact := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", exact), func(t *testing.T) {
				t.Parallel()
				setup := leavingKeep(exact)
				setup.Relays = c.relays
				setup.Shards = c.shards
				r := mustPass(t, Plan{
					Setup: setup,
					Steps: steps(c.steps, load(s, 28*s, s/2), load(31*s, 33*s, s/2), []Step{{At: 5 * s, Do: toMark}, {At: 30 * s, Do: DropSlot{}}}),
				})
				if r.Duplicates > 0 || !strings.Contains(r.Log, changeComplete) || strings.Contains(r.Log, "recovery=incomplete") {
					t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
				}
			})
		}
	}
}

// Rows that a gap has missed look like those that keep has published, so the relay must mark none of them.
func TestLeavingKeepAfterAGap(t *testing.T) {
	const s = time.Second
	for name, gap := range map[string]Step{
		"slot dropped before":         {At: 4 * s, Do: DropSlot{}},
		"slot replaced between":       {At: 5*s + s/2, Do: ReplaceSlot{}},
		"slot lost halfway":           {At: 6*s + s/2, Do: LoseSlot{}},
		"table unpublished meanwhile": {At: 6*s + s/20, Do: Unpublish{For: 5 * s}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := mustPass(t, Plan{Setup: leavingKeep(false), Expect: []Exception{Missed}, Steps: steps(load(s, 10*s, s/20), []Step{
				{At: 2 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1, How: Slow, Late: 4*s + s/4}}, {At: 5 * s, Do: ChangeAfter{To: checkpoint.Mark}}, gap,
			})})
			if !strings.Contains(r.Log, "set RELAY_AFTER_PUBLISH=keep again") {
				t.Errorf("the relay has not refused the change\n%s", r.Log)
			}
		})
	}
}

// The backup predates the first relay, so all its rows are pending, and the relay may drop the slot and poll them.
func TestRestoreEndsLeavingKeep(t *testing.T) {
	const s = time.Second
	r := mustPass(t, Plan{Setup: leavingKeep(false), Steps: steps(load(10*s, 15*s, s/2), []Step{
		{At: 2 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
		{At: 3 * s, Do: ChangeAfter{To: checkpoint.Mark}},
		{At: 4*s + s/2, Do: Restore{Age: 3 * s, Down: 3 * s}},
		{At: 7 * s, Do: LowDisk{For: 10 * s}},
	})})
	if !strings.Contains(r.Log, "changing from RELAY_AFTER_PUBLISH=keep") || !strings.Contains(r.Log, "slot dropped") {
		t.Errorf("no relay has begun the change and then dropped the slot\n%s", r.Log)
	}
}

// After the restore there is no record of the slot, so a relay with keep takes the replacement for its first slot.
func TestLeavingKeepMarksRowsBeforeAnUnrecordedSlot(t *testing.T) {
	const s = time.Second
	r := mustPass(t, Plan{Setup: leavingKeep(false), Expect: []Exception{Missed}, Steps: []Step{
		{At: 2 * s, Do: Kill{Relay: 0, Down: 6 * s}},
		{At: 2*s + s/2, Do: Restore{Age: 2*s + s/4, Down: s}},
		{At: 5 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
		{At: 6 * s, Do: ReplaceSlot{}},
		{At: 12 * s, Do: ChangeAfter{To: checkpoint.Mark}},
	}})
	if r.Excepted[string(Missed)] != 1 || !strings.Contains(r.Log, changeComplete) {
		t.Errorf("exceptions: %v; want one missed event, and a complete change\n%s", r.Excepted, r.Log)
	}
}

// The checker must know that keep is in force even while the plan waits for a leader, or it rejects the refusal.
func TestRefusalToLeaveKeepWhileAwaitingALeader(t *testing.T) {
	const s = time.Second
	r := mustPass(t, Plan{Setup: leavingKeep(false), Steps: []Step{
		{At: 3 * s, Do: ChangeAfter{To: checkpoint.Mark}}, {At: 3*s + s/3, Do: LoseSlot{}}, {At: 3*s + s/3, Do: AwaitLeader{}},
	}})
	if !strings.Contains(r.Log, "set RELAY_AFTER_PUBLISH=keep again") {
		t.Errorf("no relay has refused\n%s", r.Log)
	}
}
