package simulation

import (
	"slices"
	"testing"
	"time"

	"walrelay/relay"
)

// The example of docs/development/resuming.md, and further crashes that a reader should be able to predict from that page.
func TestFiveRows(t *testing.T) {
	at := func(row int) time.Duration { return 5*time.Second + time.Duration(row)*200*time.Millisecond }
	write := func(row int) Write { return Write{Seed: uint64(row), Rows: 1, Keys: 1, Only: fiveKeys[row-1]} }
	example := []Step{
		{At: at(3), Do: LockRows{Rows: 1, For: 10 * time.Second}},
		{At: at(3) + 100*time.Millisecond, Do: OfflinePartition{Topic: busyTopic, For: 8 * time.Second}},
	}

	lockedTable := []Step{{At: at(0), Do: LockTable{For: 15 * time.Second}}}
	for _, c := range []struct {
		name         string
		withoutState bool
		unroutable   int // the row that becomes a dead letter
		before       []Step
		crash        Action
		duplicated   []int
	}{
		{name: "the relay is killed", unroutable: 2, before: example, crash: Kill{Down: time.Second}, duplicated: []int{5}},
		{name: "the session ends", unroutable: 2, before: example, crash: Terminate{Replication: true}},
		{name: "both crash", unroutable: 2, before: example, crash: Blackout{Down: time.Second}, duplicated: []int{5}},
		{name: "the relay is killed under a table lock", unroutable: 3, before: lockedTable, crash: Kill{Down: time.Second}, duplicated: []int{4, 5}},
		{name: "PostgreSQL crashes under a table lock", unroutable: 3, before: lockedTable, crash: Crash{Down: time.Second}},
		{name: "both crash without state", withoutState: true, unroutable: 3, crash: Blackout{Down: time.Second}, duplicated: []int{4, 5}},
	} {
		t.Run(c.name, func(t *testing.T) {
			setup := withStateTable(relay.WAL)
			setup.State = !c.withoutState
			setup.DeadLetters = true
			setup.Partitions = 2

			var writes []Step
			for row := 1; row <= 5; row++ {
				w := write(row)
				if row == c.unroutable {
					w.Poison = Unroutable
				}
				writes = append(writes, Step{At: at(row), Do: w})
			}

			p := Plan{Setup: setup, Steps: steps(writes, c.before, []Step{{At: at(5) + 5*time.Second, Do: c.crash}})}
			if c.withoutState {
				p.Expect = []Exception{Forgotten} // the crash rewinds the slot, which is the only record of progress
			}

			r := mustPass(t, p)
			var duplicated []int
			for row := 1; row <= 5; row++ {
				if slices.Contains(r.Duplicated, write(row).eventID(0)) {
					duplicated = append(duplicated, row)
				}
			}
			if !slices.Equal(duplicated, c.duplicated) {
				t.Errorf("the rows %v are duplicated, want %v\n%s", duplicated, c.duplicated, r.Log)
			}
		})
	}
}

// fiveKeys put only the fourth row into partition 0 of 2.
var fiveKeys = [5]int{1, 3, 4, 2, 6}
