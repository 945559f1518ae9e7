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
		{30 * time.Second, Write{Seed: 1, Rows: 1, Keys: 1}},
		{40 * time.Second, DropSlot{}},
	}})
}
