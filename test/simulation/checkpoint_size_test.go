package simulation

import (
	"testing"
	"time"

	"walrelay/test/pgfake"
)

// In exactly-once, the checkpoint record on Kafka lists the rows that are published but not yet
// marked or deleted. It must fit the broker's size limit for any id type and any number of crashes.
func TestCheckpointRecordStaysSmall(t *testing.T) {
	const ms = time.Millisecond
	warm := []Step{{At: time.Second, Do: Write{Seed: 1, Rows: 50, Keys: 5}}}
	var backlog []Step
	for n := range 12 {
		backlog = append(backlog, Step{At: 2 * time.Second, Do: Write{Seed: uint64(2 + n), Rows: 9_000, Keys: 50}})
	}

	marking := exactly(streams()[:2])
	for _, h := range []resumeCase{
		{name: "a transaction fills the window with small rows", in: marking, steps: steps(warm,
			[]Step{{At: 1900 * ms, Do: SlowKafka{Delay: 300 * ms, For: 20 * time.Second}}, {At: 2 * time.Second, Do: Write{Seed: 2, Rows: 20_000, Keys: 50}}})},
		{name: "a relay crashes repeatedly during a backlog", in: havingState(marking), steps: steps(warm, backlog,
			every(2200*ms, 20*time.Second, 1300*ms, Kill{Relay: 0, Down: 200 * ms}))},
	} {
		for _, keys := range []pgfake.Keys{pgfake.BigInt, pgfake.UUID} {
			for _, setup := range with(h.in, func(s *Setup) { s.Shape.Keys = keys }) {
				t.Run(h.name+"/"+short(setup)+", "+setup.Shape.String(), func(t *testing.T) {
					t.Parallel()
					r := run(t, Plan{Setup: setup, Steps: h.steps})
					if len(r.Violations) > 0 {
						t.Fatalf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
					}
				})
			}
		}
	}
}
