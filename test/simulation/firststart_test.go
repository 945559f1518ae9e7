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
			{At: 0, Do: LongTransaction{For: 4 * time.Second}},
			{At: 2 * time.Second, Do: StallPostgres{Relay: 0, For: 10 * time.Second}},
			{At: 3 * time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1}},
			{At: 6 * time.Second, Do: Kill{Relay: 0, Down: time.Second}},
			{At: 40 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1}},
		}})
	}
}

// A relay decides to poll for its initial snapshot, but the other takes the lead and streams. When the slot is lost, the
// first must not carry out its old decision, because the rows that keep has published since look pending.
func TestStandbyWithKeepDoesNotPollAfterAnotherHasStreamed(t *testing.T) {
	s := withStateTable(relay.WAL)
	s.After = checkpoint.Keep
	s.Exact = true
	s.Relays = 2
	s.Delay = 100 * time.Millisecond // a distant leader loses the lock at each restart of its session
	s.Linger = 1500 * time.Millisecond
	mustPass(t, Plan{Setup: s, Expect: exceptions, Steps: []Step{
		{At: 30 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
		{At: 40 * time.Second, Do: DropSlot{}},
	}})
}
