package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Rows published while the table is locked are not duplicated after the relay is killed.
func TestCrashWithDeferredUpdates(t *testing.T) {
	const ms = time.Millisecond
	for _, setup := range havingState(settling(streams())) {
		t.Run(short(setup), func(t *testing.T) {
			t.Parallel()
			r := run(t, Plan{Setup: setup, Steps: []Step{
				{At: 500 * ms, Do: LockTable{For: 30 * time.Second}},
				{At: time.Second, Do: Write{Seed: 1, Rows: 500, Keys: 20}}, {At: 1100 * ms, Do: Write{Seed: 2, Rows: 500, Keys: 20}},
				{At: 8 * time.Second, Do: Kill{Relay: 0, Down: time.Second}},
				{At: 9100 * ms, Do: Kill{Relay: 0, Down: time.Second}}, // just after the restarted relay becomes the leader
				{At: 20 * time.Second, Do: flowing{}},
			}})
			if len(r.Violations) > 0 || r.Duplicates > 0 || r.Unsettled > 0 {
				t.Fatalf("%d duplicates, %d not marked; %v\n%s\n%s", r.Duplicates, r.Unsettled, r.Violations, r.Plan, r.Log)
			}
		})
	}
}

// A relay that regains leadership cannot trust its in-memory position. The other leader may have
// redelivered a key's older events, so the newer ones must follow again.
func TestRegainedLeadershipResetsPosition(t *testing.T) {
	const ms = time.Millisecond
	setup := paired(havingState(settling(streams())))[0]
	for at := 2010 * ms; at < 2200*ms; at += 10 * ms { // during and just after the large transaction
		t.Run(fmt.Sprint(at), func(t *testing.T) {
			t.Parallel()
			r := run(t, Plan{Setup: setup, Steps: []Step{
				{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
				{At: time.Second, Do: LockRows{Rows: 1, For: 25 * time.Second}},
				{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 500, Size: 12 << 10, Keys: 1, Only: 1}},
				{At: at, Do: Refuse{Err: kerr.NotEnoughReplicas, Seed: 2, Row: 20, For: 9 * time.Second}},
				{At: at, Do: Unplug{Relay: 0, For: 8 * time.Second}},
				{At: at + 7*time.Second, Do: Kill{Relay: 1, Down: 20 * time.Second}},
			}})
			if len(r.Violations) > 0 {
				t.Fatalf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
			}
		})
	}
}
