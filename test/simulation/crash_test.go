package simulation

import (
	"testing"
	"time"

	"walrelay/relay"
)

// While events flow steadily, a crash duplicates at most those of the last 100 ms, whenever it happens.
func TestDuplicatesAfterACrashInSteadyFlow(t *testing.T) {
	const gap, start = 5 * time.Millisecond, 5 * time.Second
	s := withStateTable(relay.Auto)
	s.Slot = true
	for crash := 700 * time.Millisecond; crash < 820*time.Millisecond; crash += 12 * time.Millisecond {
		steps := []Step{{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}}} // caches the metadata of all topics
		for at := time.Duration(0); at < crash; at += gap {
			steps = append(steps, Step{At: start + at, Do: Write{Seed: uint64(len(steps) + 1), Rows: 1, Keys: 5}})
		}
		r := mustPass(t, Plan{Setup: s, Steps: append(steps, Step{At: start + crash, Do: Kill{Relay: 0, Down: time.Second}})})
		if limit := int(100 * time.Millisecond / gap); r.Duplicates > limit {
			t.Errorf("crash after %v: %d duplicates, want at most %d", crash, r.Duplicates, limit)
		}
		t.Logf("crash after %v: %d duplicates", crash, r.Duplicates)
	}
}
