package simulation

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// Scenarios that seeds rarely generate. None may cause a duplicate or a halt.
func TestPlanned(t *testing.T) {
	warm := Step{time.Second, Write{Seed: 1, Rows: 200, Keys: 5}} // caches the metadata of all topics
	swept := withStateTable(relay.Auto)
	swept.Slot = true
	swept.Sweep = time.Second
	for name, p := range map[string]Plan{
		"published rows are locked during the reconciliation scan": {Setup: swept, Steps: []Step{warm,
			{5 * time.Second, Write{Seed: 2, Rows: 5, Keys: 5}},
			{5 * time.Second, LockRows{5, 20 * time.Second}},
		}},
		"published rows are locked while the table is polled": {Setup: withStateTable(relay.Polling), Steps: []Step{warm,
			{5 * time.Second, Write{Seed: 2, Rows: 5, Keys: 5}},
			{5 * time.Second, LockRows{5, 20 * time.Second}},
		}},
		"the stream breaks before Kafka acknowledges": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{5 * time.Second, SlowKafka{2 * time.Second, time.Minute}},
			{6 * time.Second, Write{Seed: 2, Rows: 50, Keys: 5}},
			{7 * time.Second, Terminate{Replication: true}},
		}},
		"a process is killed a moment after its last event was settled": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{5100 * time.Millisecond, Write{Seed: 2, Rows: 50, Keys: 5}},
			{5300 * time.Millisecond, Kill{0, time.Second}},
		}},
		"SIGTERM before Kafka acknowledges": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{5 * time.Second, SlowKafka{2 * time.Second, time.Minute}},
			{6 * time.Second, Write{Seed: 2, Rows: 50, Keys: 5}},
			{7 * time.Second, Term{0, time.Minute, time.Second}},
		}},
		"a backlog of more bytes than the window while Kafka is unavailable": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{5 * time.Second, Outage{-1, time.Minute}},
			{6 * time.Second, Write{Seed: 2, Rows: 12_000, Size: 3000, Keys: 5}},
		}},
		"a broker rejects a batch of valid records": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{4 * time.Second, ProduceError{kerr.InvalidRecord, 1, 10 * time.Second}},
			{5 * time.Second, Write{Seed: 2, Rows: 50, Keys: 5}},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := run(t, p)
			if len(r.Violations) > 0 || r.Duplicates > 0 || r.Poison > 0 {
				t.Errorf("%d duplicates, %d exits for a poison row; %v\n%s\n%s", r.Duplicates, r.Poison, r.Violations, r.Plan, r.Log)
			}
		})
	}
}

// An unavailable topic delays only its own events, also across sessions. After the timeout they are
// dead-lettered and retried.
func TestClosedTopic(t *testing.T) {
	const closed = "own.a"
	write := func(at time.Duration, seed uint64) Step { return Step{at, Write{Seed: seed, Rows: 100, Keys: 5}} }
	deadLettering := func(s Setup) Setup {
		s.DeadLetters = true
		return s
	}
	for name, setup := range map[string]Setup{
		"wal": deadLettering(withStateTable(relay.WAL)), "polling": deadLettering(withStateTable(relay.Polling)),
		"delete": deadLettering(plain(checkpoint.Delete)), "halt": plain(checkpoint.Mark),
	} {
		for _, exists := range []bool{false, true} {
			for what, steps := range map[string][]Step{
				"in time":   {{0, CloseTopic{closed, exists, 40 * time.Second, true}}, write(time.Second, 1), write(5*time.Second, 2), write(30*time.Second, 3)},
				"timed out": {{0, CloseTopic{closed, exists, 100 * time.Second, false}}, write(time.Second, 1), write(30*time.Second, 2), write(70*time.Second, 3)},
				"SIGTERM": {{0, CloseTopic{closed, exists, 40 * time.Second, true}}, write(time.Second, 1),
					{8 * time.Second, Term{0, time.Minute, time.Second}}, write(10*time.Second, 2)},
				"the stream breaks": {{0, CloseTopic{closed, exists, 40 * time.Second, true}}, write(time.Second, 1),
					{8 * time.Second, Terminate{Replication: true}}, write(10*time.Second, 2)},
				"a process is killed": {{0, CloseTopic{closed, exists, 40 * time.Second, true}},
					write(time.Second, 1), {8 * time.Second, Kill{0, time.Second}}, write(10*time.Second, 2)},
				"Kafka is unavailable as well": {{0, CloseTopic{closed, exists, 40 * time.Second, false}}, write(time.Second, 1),
					{8 * time.Second, Outage{-1, 10 * time.Second}}, write(10*time.Second, 2)},
			} {
				p := Plan{Setup: setup, Steps: steps}
				t.Run(fmt.Sprintf("%s/%s/exists=%v", name, what, exists), func(t *testing.T) {
					t.Parallel()
					if r := run(t, p); len(r.Violations) > 0 {
						t.Errorf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
					} else {
						t.Logf("%d events, %d duplicates", r.Events, r.Duplicates)
					}
				})
			}
		}
	}
}
