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
	letters := wal
	standby := wal
	letters.DeadLetters = true
	letters.Extended = true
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
	takeover := []Step{{s, one(1)}, {3*s - ms, StallPostgres{0, 3 * s}}, {3 * s, one(2)}, {3*s + ms, Terminate{true}}, {3*s + 5*ms, Pause{For: 10 * s}}}

	for needed, p := range map[allowances]Plan{
		commitUnflushed: {Setup: polling, Steps: []Step{
			{s, one(1)}, {2 * s, SlowKafka{100 * ms, 5 * s}}, {2950 * ms, Write{Seed: 2, Rows: 1, Keys: 1, Only: 1, How: Async}}, {3100 * ms, Crash{s, 0}},
		}},
		unusedSlot:    {Setup: keeping, Steps: []Step{{0, Write{Seed: 1, Rows: 1, Keys: 1, How: Slow, Late: 5 * s}}}},
		exitAtBacklog: {Setup: early, Steps: []Step{{0, Write{Seed: 1, Rows: maxFirstBacklog + 1, Keys: 50}}}},
		discardWhileHalted: {Setup: letters, Steps: []Step{
			{s, Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}}, {3 * s, Kill{0, 6 * s}}, {4 * s, Reconfigure{Set: Settings{"RELAY_ON_POISON": "halt"}}},
		}},
		rowScopePoison: {Setup: letters, Settings: rowScope.with(Settings{"ROUTER_TOPIC": "events"}), Steps: []Step{
			{2 * s, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: Unreadable, How: Hidden}}, // its dead letter waits until it is visible
			{3 * s, one(2)},
			{4 * s, Reconfigure{Set: Settings{"OUTBOX_COLUMN_EVENT_TYPE": "payload.type"}, Kill: true}},
		}},
		restoredRow: {Setup: polling, Expect: []Exception{Missed}, Steps: []Step{
			{s, Kill{0, 5 * s}}, {1500 * ms, Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}}, {5 * s, Erase{1}}, {9 * s, Restore{5 * s, s}},
		}},
		forgottenWithSlot: {Setup: stateless, Expect: []Exception{Forgotten}, Steps: []Step{
			{s, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Hidden, Late: 5 * s}}, {2 * s, ReplaceSlot{}}, {2500 * ms, one(2)}, {3500 * ms, Kill{0, 10 * s}},
		}},
		bufferedEvent:      {Setup: standby, Expect: []Exception{Unfenced}, Steps: takeover},
		abortedTransaction: {Setup: exactStandby, Steps: takeover},
		lostProducerState: {Setup: wal, Expect: []Exception{Unfenced}, Steps: []Step{
			{s, one(1)}, {2 * s, SlowKafka{100 * ms, 5 * s}}, {2 * s, CutKafka{1, false}}, {3 * s, one(2)}, {3150 * ms, ProduceError{kerr.UnknownProducerID, 1, 5 * s}},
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
