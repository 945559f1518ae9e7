package simulation

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// Events wait for a late stream. The table could not give them in commit order, because it shows neither the
// order of the commits nor the rows that are already deleted.
func TestLateStreamKeepsCommitOrder(t *testing.T) {
	const s = time.Second
	stall := Step{At: 3 * s, Do: BusyWalsender{For: 20 * s}}
	for name, disturbance := range map[string][]Step{
		"silent walsender":       {stall},
		"slow walsender":         {{At: 3 * s, Do: BusyWalsender{For: 20 * s, Pace: s / 2}}},
		"inside a transaction":   {{At: 3*s + 1, Do: BusyWalsender{For: 20 * s, Rows: 10}}, {At: 3*s + 2, Do: Write{Seed: 1, Rows: 50, Keys: 3}}},
		"insert before the lock": {stall, {At: 6 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Slow, Late: s / 3}}},
		"commit visible late":    {stall, {At: 6 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Hidden}}},
		"first deleted row":      {stall, {At: 6 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Delete: true}}},
		"cleanup and rollout":    {stall, {At: 8 * s, Do: Erase{Rows: 20}}, {At: 9*s + s/8, Do: Term{Relay: 0, Timeout: 10 * s}}},
		"crash":                  {stall, {At: 9*s + s/8, Do: Kill{Relay: 0, Down: s}}},
	} {
		for _, relays := range []int{1, 2} {
			t.Run(fmt.Sprint(name, " ", relays), func(t *testing.T) {
				t.Parallel()
				setup := defaults()
				setup.Slot = true
				setup.Delay = 2 * time.Millisecond
				setup.Relays = relays
				r := mustPass(t, Plan{Setup: setup, Steps: steps(slices.Clone(disturbance), every(s+s/8, 30*s, s/4, Write{Rows: 3, Keys: 1, Only: 1}))})
				if r.Read > 0 || r.Duplicates > 0 {
					t.Errorf("%d events were read from the table, and %d duplicated\n%s", r.Read, r.Duplicates, r.Log)
				}
			})
		}
	}
}
