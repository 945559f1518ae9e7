package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// The slot passes its limit during a Kafka outage, and holds events whose rows are deleted.
func TestDiskGuardKeepsTheOnlyCopy(t *testing.T) {
	const s = time.Second
	outage := []Step{
		{At: 12 * s, Do: Outage{Broker: -1, For: 30 * s}},
		{At: 13 * s, Do: Write{Seed: 2, Rows: 20, Keys: 10, Delete: true}},
		{At: 14 * s, Do: WALBurst{For: s}},
	}

	for name, c := range map[string]struct {
		change func(*Setup)
		then   []Step
	}{
		"mark":         {change: func(*Setup) {}},
		"delete":       {change: func(s *Setup) { s.After = checkpoint.Delete }},
		"exactly-once": {change: func(s *Setup) { s.Exact = true }},
		"restart":      {change: func(*Setup) {}, then: []Step{{At: 14 * s, Do: Kill{Relay: 0, Down: 2 * s}}}},
		"takeover":     {change: func(s *Setup) { s.Relays = 2 }, then: []Step{{At: 14 * s, Do: Kill{Relay: 0, Down: 20 * s}}}},
		"other shard":  {change: func(s *Setup) { s.Shards = 2 }}, // only one of them sees the first event
	} {
		t.Run(name, func(t *testing.T) {
			p := Plan{Setup: withStateTable(relay.Auto), Steps: []Step{{At: 3 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}}}}
			p.Steps = append(append(p.Steps, outage...), c.then...)
			c.change(&p.Setup)
			if r := mustPass(t, p); !strings.Contains(r.Log, "the relay keeps the slot, because the application deletes rows") {
				t.Errorf("no relay has warned of the disk:\n%s", r.Log)
			}
		})
	}
}

// Dropping the slot is a violation by itself, which the exception for a gap must not excuse.
func TestOwnGapIsNotExcused(t *testing.T) {
	const s = time.Second
	mustPass(t, Plan{Setup: withStateTable(relay.Auto), Expect: exceptions, Steps: []Step{
		{At: 3 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Delete: true}},
		{At: 12 * s, Do: Outage{Broker: -1, For: 30 * s}},
		{At: 13 * s, Do: Write{Seed: 2, Rows: 3, Keys: 1, Delete: true}},
		{At: 14 * s, Do: WALBurst{For: s}},
	}})
}

// A failover tool replaces the invalidated slot while the relay waits to drop it. Only the new slot has the events since then.
func TestReplacementOfAnInvalidatedSlotIsNotDropped(t *testing.T) { // seed 1609867902
	const ms = time.Millisecond
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Messages = true
	setup.DeadLetters = true
	setup.Linger = 1500 * ms
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 1400 * ms, Do: LoseSlot{}},
		{At: 2300 * ms, Do: ReplaceSlot{}},
		{At: 5000 * ms, Do: Write{Seed: 1, Rows: 4, Keys: 1}},
	}})
	if r.Records != 4 || !strings.Contains(r.Log, "has replaced the invalidated slot") {
		t.Errorf("%d records, want 4 from the replacement\n%s", r.Records, r.Log)
	}
}
