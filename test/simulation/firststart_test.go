package simulation

import (
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// With keep and RELAY_EXISTING_ROWS=publish, the outbox is empty at the first start. Its first rows commit while the new
// slot waits for an open transaction, and the relay's host fails before it learns that the slot exists.
func TestHostFailsWhileKeepCreatesItsFirstSlot(t *testing.T) {
	for _, exact := range []bool{false, true} {
		s := withStateTable(relay.WAL)
		s.After = checkpoint.Keep
		s.Exact = exact
		s.Delay = 2 * time.Millisecond
		mustPass(t, Plan{Setup: s, Expect: exceptions, Steps: []Step{
			{0, LongTransaction{4 * time.Second}},
			{2 * time.Second, StallPostgres{0, 10 * time.Second}},
			{3 * time.Second, Write{Seed: 1, Rows: 2, Keys: 1}},
			{6 * time.Second, Kill{0, time.Second}},
			{40 * time.Second, Write{Seed: 2, Rows: 1, Keys: 1}},
		}})
	}
}
