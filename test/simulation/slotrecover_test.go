package simulation

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// lostWithKeep returns a plan in which a relay with keep is down while the fault takes its slot and rows are written.
func lostWithKeep(exact bool, fault Action, more ...Step) Plan {
	p := Plan{Setup: withStateTable(relay.WAL), Expect: []Exception{Missed}, Steps: append([]Step{
		{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 20, Keys: 4}},
		{At: 12 * time.Second, Do: Write{Seed: 2, Rows: 20, Keys: 4}},
		{At: 13 * time.Second, Do: Kill{Down: 5 * time.Second}},
		{At: 14 * time.Second, Do: fault},
		{At: 16 * time.Second, Do: Write{Seed: 3, Rows: 250, Keys: 4}},
		{At: 19 * time.Second, Do: Write{Seed: 4, Rows: 20, Keys: 4}},
		{At: 40 * time.Second, Do: Write{Seed: 5, Rows: 20, Keys: 4}},
	}, more...)}

	p.Setup.After = checkpoint.Keep
	p.Setup.Exact = exact
	p.Setup.DeadLetters = true
	return inTimeOrder(p)
}

func disturbed(exact bool, d Disturbance) Plan {
	p := lostWithKeep(exact, DropSlot{})
	p.Recovery = d
	return p
}

func inTimeOrder(p Plan) Plan {
	slices.SortStableFunc(p.Steps, func(a, b Step) int { return cmp.Compare(a.At, b.At) })
	return p
}

// mustRecover requires that the command has run, and that no event is lost, late or duplicated.
func mustRecover(t *testing.T, p Plan) Result {
	t.Helper()
	p.Expect = nil
	r := mustPass(t, p)
	resent := !p.Setup.Exact && strings.Contains(r.Log, "kafka rejected a batch") // the checker bounds those duplicates
	if !strings.Contains(r.Log, "walrelay slot recover ended") || r.Duplicates > 0 && !resent || len(r.Excepted) > 0 {
		t.Fatalf("%d duplicates and exceptions %v; want a recovery without either\n%s\n%s", r.Duplicates, r.Excepted, r.Plan, r.Log)
	}
	return r
}

func TestSlotRecover(t *testing.T) {
	for _, exact := range []bool{false, true} {
		sharded := lostWithKeep(exact, DropSlot{}, Step{At: 13 * time.Second, Do: Kill{Relay: 1, Down: 5 * time.Second}})
		sharded.Setup.Shards = 2
		for name, p := range map[string]Plan{
			"dropped":      lostWithKeep(exact, DropSlot{}),
			"invalidated":  lostWithKeep(exact, LoseSlot{}),
			"failover":     lostWithKeep(exact, Promote{Bare: true, Down: time.Second}, Step{At: 15500 * time.Millisecond, Do: DropSlot{}}),
			"lost halfway": disturbed(exact, Disturbance{DropSlot: true}),
			"dead letters": lostWithKeep(exact, DropSlot{},
				Step{At: 12500 * time.Millisecond, Do: Write{Seed: 6, Rows: 4, Keys: 4, Poison: Refused}},
				Step{At: 15 * time.Second, Do: Write{Seed: 7, Rows: 4, Keys: 4, Poison: Refused}}),
			"shards": sharded,
		} {
			t.Run(fmt.Sprintf("%s, exactly-once %v", name, exact), func(t *testing.T) { mustRecover(t, p) })
		}
	}
}

func TestSlotRecoverSurvivesACrashAtAnyStep(t *testing.T) {
	log := mustRecover(t, lostWithKeep(false, DropSlot{})).Log
	writes, err := strconv.Atoi(regexp.MustCompile(`ended after (\d+) writes`).FindStringSubmatch(log)[1])
	if err != nil || writes > recoveryWrites {
		t.Fatalf("a recovery takes %d writes, want at most %d: %v", writes, recoveryWrites, err)
	}
	for n := 1; n <= writes; n++ {
		mustRecover(t, disturbed(n%2 == 0, Disturbance{KillAt: n}))
	}
}

// The relay streams past the rows that the publication has omitted. A later recovery must still find them.
func TestSlotRecoverIncludesAnEarlierGap(t *testing.T) {
	p := lostWithKeep(false, DropSlot{})
	for i := 1; i < len(p.Steps); i++ {
		p.Steps[i].At += 30 * time.Second
	}
	p.Steps = append(p.Steps, Step{At: 7 * time.Second, Do: Unpublish{For: time.Second}}, Step{At: 7500 * time.Millisecond, Do: Write{Seed: 8, Rows: 3, Keys: 1}},
		Step{At: 20 * time.Second, Do: Write{Seed: 9, Rows: 3, Keys: 1}}, Step{At: 30 * time.Second, Do: Write{Seed: 10, Rows: 3, Keys: 1}})
	if r := mustPass(t, inTimeOrder(p)); r.Records != r.Events {
		t.Errorf("%d records for %d events\n%s", r.Records, r.Events, r.Log)
	}
}

// A standby that has the list of a recovery, but not the relay's progress on it, makes the relay publish those rows again.
func TestFailoverUndoesTheProgressOfARecovery(t *testing.T) { // seed 7846002
	duplicates := 0
	for lost := 1; lost <= 10; lost++ {
		p := lostWithKeep(true, DropSlot{}, Step{At: 25 * time.Second, Do: Promote{Txns: lost, Down: time.Second}})
		p.Steps = slices.DeleteFunc(p.Steps, func(s Step) bool { return s.At == 19*time.Second }) // only the relay writes after the recovery
		p.Expect = []Exception{Forgotten}
		r := mustPass(t, p)
		if r.Records != r.Events+r.Duplicates || r.Duplicates > 250 {
			t.Errorf("without %d transactions: %d records and %d duplicates of %d events, of which 250 were listed", lost, r.Records, r.Duplicates, r.Events)
		}
		duplicates += r.Duplicates
	}
	if duplicates == 0 {
		t.Error("no failover has undone any progress")
	}
}

// A crash rolls back the dead letter of a recovered row, and the slot is lost again. The next recovery must list the row.
func TestRolledBackDeadLetterLeavesItsRowToTheNextRecovery(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.DeadLetters = true
	setup.Delay = 2 * time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 2 * s, Do: Kill{Relay: 0, Down: 3 * s}},
		{At: 3 * s, Do: DropSlot{}},
		{At: 4 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
		{At: 4 * s, Do: AtCall{N: 1, Of: DeadLetterWrites, Limit: 30 * s}},
		{At: 4 * s, Do: Crash{Down: s / 10}},
		{At: 4 * s, Do: AtCall{N: 1, Of: Leads, Limit: 30 * s}},
		{At: 4 * s, Do: DropSlot{}},
	}})
	if n := strings.Count(r.Log, "slot recover ended"); n != 2 {
		t.Errorf("%d recoveries, want 2\n%s", n, r.Log)
	}
}
