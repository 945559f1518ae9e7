package simulation

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// Generated scenarios seldom need these allowances. Each plan shows that a correct relay does.
func TestRareAllowancesAreNeeded(t *testing.T) {
	const s, ms = time.Second, time.Millisecond
	one := func(seed uint64) Write { return Write{Seed: seed, Rows: 1, Keys: 1, Only: 1} }
	wal := withStateTable(relay.WAL)
	polling := withStateTable(relay.Polling)
	early := defaults()
	early.Early = true
	early.Delay = ms
	deadLetters := wal
	standby := wal
	deadLetters.DeadLetters = true
	deadLetters.Extended = true
	standby.Relays = 2
	keeping := withStateTable(relay.WAL)
	keeping.After = checkpoint.Keep
	keeping.Early = true
	keeping.Delay = 30 * ms
	keeping.SkipsOld = true
	exactStandby := standby
	exactStandby.Exact = true
	stateless := plain(checkpoint.Mark)
	stateless.Exact = true
	stateless.Sweep = s

	takeover := []Step{
		{At: s, Do: one(1)},
		{At: 3*s - ms, Do: StallPostgres{Relay: 0, For: 3 * s}},
		{At: 3 * s, Do: one(2)},
		{At: 3*s + ms, Do: Terminate{Replication: true}},
		{At: 3*s + 5*ms, Do: Pause{For: 10 * s}},
	}

	for needed, p := range map[allowances]Plan{
		commitUnflushed: {Setup: polling, Steps: []Step{
			{At: s, Do: one(1)}, {At: 2 * s, Do: SlowKafka{Delay: 100 * ms, For: 5 * s}}, {
				At: 2950 * ms,
				Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1, How: Async},
			}, {At: 3100 * ms, Do: Crash{Down: s}},
		}},
		unusedSlot:    {Setup: keeping, Steps: []Step{{At: 0, Do: Write{Seed: 1, Rows: 1, Keys: 1, How: Slow, Late: 5 * s}}}},
		exitAtBacklog: {Setup: early, Steps: []Step{{At: 0, Do: Write{Seed: 1, Rows: maxFirstBacklog + 1, Keys: 50}}}},
		discardWhileHalted: {Setup: deadLetters, Steps: []Step{
			{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}}, {At: 3 * s, Do: Kill{Relay: 0, Down: 6 * s}}, {
				At: 4 * s,
				Do: Reconfigure{Set: Settings{"RELAY_ON_POISON": "halt"}},
			},
		}},
		rowScopePoison: {Setup: deadLetters, Settings: rowScope.with(Settings{"ROUTER_TOPIC": "events"}), Steps: []Step{
			{At: 2 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: Unreadable, How: Hidden}}, // its dead letter waits until it is visible
			{At: 3 * s, Do: one(2)},
			{At: 4 * s, Do: Reconfigure{Set: Settings{"OUTBOX_COLUMN_EVENT_TYPE": "payload.type"}, Kill: true}},
		}},
		restoredRow: {Setup: polling, Expect: []Exception{Missed}, Steps: []Step{
			{At: s, Do: Kill{Relay: 0, Down: 5 * s}}, {
				At: 1500 * ms,
				Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1},
			}, {At: 5 * s, Do: Erase{Rows: 1}}, {At: 9 * s, Do: Restore{Age: 5 * s, Down: s}},
		}},
		forgottenWithSlot: {Setup: stateless, Expect: []Exception{Forgotten}, Steps: []Step{
			{
				At: s,
				Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Hidden, Late: 5 * s},
			}, {At: 2 * s, Do: ReplaceSlot{}}, {At: 2500 * ms, Do: one(2)}, {At: 3500 * ms, Do: Kill{Relay: 0, Down: 10 * s}},
		}},
		bufferedEvent:      {Setup: standby, Expect: []Exception{Unfenced}, Steps: takeover},
		abortedTransaction: {Setup: exactStandby, Steps: takeover},
		lostProducerState: {Setup: wal, Expect: []Exception{Unfenced}, Steps: []Step{
			{At: s, Do: one(1)}, {At: 2 * s, Do: SlowKafka{Delay: 100 * ms, For: 5 * s}}, {At: 2 * s, Do: CutKafka{Bytes: 1}}, {At: 3 * s, Do: one(2)}, {
				At: 3150 * ms,
				Do: ProduceError{Err: kerr.UnknownProducerID, Count: 1, For: 5 * s},
			},
		}},
	} {
		t.Run(needed.first().name, func(t *testing.T) {
			t.Parallel()
			if r := mustPass(t, p); r.Allowed[needed.first().name] == 0 {
				t.Errorf("the scenario has needed only %v\n%s", r.Allowed, r.Log)
			}
		})
	}
}
