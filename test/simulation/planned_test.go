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
	warm := Step{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}} // caches the metadata of all topics
	swept := withStateTable(relay.Auto)
	swept.Slot = true
	swept.Sweep = time.Second
	for name, p := range map[string]Plan{
		"published rows are locked during the reconciliation scan": {Setup: swept, Steps: []Step{warm,
			{At: 5 * time.Second, Do: Write{Seed: 2, Rows: 5, Keys: 5}},
			{At: 5 * time.Second, Do: LockRows{Rows: 5, For: 20 * time.Second}},
		}},
		"published rows are locked while the table is polled": {Setup: withStateTable(relay.Polling), Steps: []Step{warm,
			{At: 5 * time.Second, Do: Write{Seed: 2, Rows: 5, Keys: 5}},
			{At: 5 * time.Second, Do: LockRows{Rows: 5, For: 20 * time.Second}},
		}},
		"the stream breaks before Kafka acknowledges": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{At: 5 * time.Second, Do: SlowKafka{Delay: 2 * time.Second, For: time.Minute}},
			{At: 6 * time.Second, Do: Write{Seed: 2, Rows: 50, Keys: 5}},
			{At: 7 * time.Second, Do: Terminate{Replication: true}},
		}},
		"a process is killed a moment after its last event was settled": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{At: 5100 * time.Millisecond, Do: Write{Seed: 2, Rows: 50, Keys: 5}},
			{At: 5300 * time.Millisecond, Do: Kill{Relay: 0, Down: time.Second}},
		}},
		"SIGTERM before Kafka acknowledges": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{At: 5 * time.Second, Do: SlowKafka{Delay: 2 * time.Second, For: time.Minute}},
			{At: 6 * time.Second, Do: Write{Seed: 2, Rows: 50, Keys: 5}},
			{At: 7 * time.Second, Do: Term{Relay: 0, Timeout: time.Minute, Down: time.Second}},
		}},
		"a backlog of more bytes than the window while Kafka is unavailable": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{At: 5 * time.Second, Do: Outage{Broker: -1, For: time.Minute}},
			{At: 6 * time.Second, Do: Write{Seed: 2, Rows: 12_000, Size: 3000, Keys: 5}},
		}},
		"a broker rejects a batch of valid records": {Setup: plain(checkpoint.Mark), Steps: []Step{warm,
			{At: 4 * time.Second, Do: ProduceError{Err: kerr.InvalidRecord, Count: 1, For: 10 * time.Second}},
			{At: 5 * time.Second, Do: Write{Seed: 2, Rows: 50, Keys: 5}},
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
	write := func(at time.Duration, seed uint64) Step {
		return Step{At: at, Do: Write{Seed: seed, Rows: 100, Keys: 5}}
	}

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
				"in time": {
					{At: 0, Do: CloseTopic{Topic: closed, Exists: exists, For: 40 * time.Second, Others: true}},
					write(time.Second, 1),
					write(5*time.Second, 2),
					write(30*time.Second, 3),
				},
				"timed out": {
					{At: 0, Do: CloseTopic{Topic: closed, Exists: exists, For: 100 * time.Second}},
					write(time.Second, 1),
					write(30*time.Second, 2),
					write(70*time.Second, 3),
				},
				"SIGTERM": {{At: 0, Do: CloseTopic{Topic: closed, Exists: exists, For: 40 * time.Second, Others: true}}, write(time.Second, 1),
					{At: 8 * time.Second, Do: Term{Relay: 0, Timeout: time.Minute, Down: time.Second}}, write(10*time.Second, 2)},
				"the stream breaks": {{At: 0, Do: CloseTopic{Topic: closed, Exists: exists, For: 40 * time.Second, Others: true}}, write(time.Second, 1),
					{At: 8 * time.Second, Do: Terminate{Replication: true}}, write(10*time.Second, 2)},
				"a process is killed": {{At: 0, Do: CloseTopic{Topic: closed, Exists: exists, For: 40 * time.Second, Others: true}},
					write(time.Second, 1), {At: 8 * time.Second, Do: Kill{Relay: 0, Down: time.Second}}, write(10*time.Second, 2)},
				"Kafka is unavailable as well": {{At: 0, Do: CloseTopic{Topic: closed, Exists: exists, For: 40 * time.Second}}, write(time.Second, 1),
					{At: 8 * time.Second, Do: Outage{Broker: -1, For: 10 * time.Second}}, write(10*time.Second, 2)},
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
