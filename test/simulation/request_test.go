package simulation

import (
	"fmt"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// review makes the operator review the dead letters immediately.
type review struct{}

func (review) String() string { return "an operator reviews the dead letters" }

func (review) do(w *world) {
	w.lastReview = time.Time{}
	w.reviewDeadLetters()
}

// SIGTERM that races with an operator's request still shuts down cleanly, without duplicates.
func TestRequestDuringShutdown(t *testing.T) {
	for name, setup := range map[string]Setup{"wal": plain(checkpoint.Mark), "polling": withStateTable(relay.Polling)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			setup.DeadLetters = true
			setup.Delay = 5 * time.Millisecond
			for stop := time.Duration(0); stop < time.Second; stop += 20 * time.Millisecond {
				p := Plan{Seed: 1, Setup: setup, Steps: []Step{
					{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}},
					{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Poison: Unroutable}},
					{At: 4 * time.Second, Do: SlowKafka{Delay: 300 * time.Millisecond, For: 3 * time.Second}},
					{At: 4900 * time.Millisecond, Do: review{}}, // the relay sees the request within a second
					{At: 5*time.Second + stop, Do: Term{Relay: 0, Timeout: time.Minute, Down: time.Second}},
				}}

				// Keep events in flight throughout.
				for at := 4 * time.Second; at < 6*time.Second; at += 50 * time.Millisecond {
					p.Steps = append(p.Steps, Step{At: at, Do: Write{Seed: uint64(at), Rows: 1, Keys: 5}})
				}
				p.Steps = sorted(p.Steps)
				if r := run(t, p); len(r.Violations) > 0 || r.Duplicates > 0 {
					t.Fatalf("stopped at %v: %d duplicates; %v\n%s", stop, r.Duplicates, r.Violations, r.Log)
				}
			}
		})
	}
}

// A retry of a few dead letters precedes all new rows. If their topic is missing, a pause of that topic must end it.
func TestPauseEndsARetryThatWaits(t *testing.T) {
	setups := []Setup{withStateTable(relay.WAL), withStateTable(relay.Polling)}
	for _, setup := range withDeadLetters(append(setups, exactly(setups)...)) {
		t.Run(fmt.Sprintf("%s, exactly-once %v", setup.Mode, setup.Exact), func(t *testing.T) {
			t.Parallel()
			mustPass(t, Plan{Setup: setup, Steps: []Step{
				{At: time.Second, Do: CloseTopic{Topic: busyTopic, For: 50 * time.Second, Others: true}},
				{At: time.Second, Do: Pause{Topic: busyTopic, For: 6 * time.Second}},
				{At: 4 * time.Second, Do: Write{Seed: 1, Rows: 40, Keys: 5}},
				{At: 10 * time.Second, Do: Pause{Topic: busyTopic, For: 20 * time.Second}},
				{At: 11 * time.Second, Do: Write{Seed: 2, Rows: 40, Keys: 5}},
			}})
		})
	}
}
