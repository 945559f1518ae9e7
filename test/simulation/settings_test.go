package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/relay"
)

// changePlan dead-letters a backlog of one key, restarts the relay if settings are changed, and
// writes that key while the backlog is released.
func changePlan(setup Setup, initial, changed Settings) Plan {
	const s = time.Second
	setup.Extended, setup.DeadLetters, setup.BatchRows, setup.Delay, setup.Partitions = true, true, 5, 5*time.Millisecond, 3
	rows, _ := Write{Rows: 1, Keys: 1, Only: 1}.rows(setup)
	p := Plan{Setup: setup, Settings: initial, Steps: steps(every(6*s, 16*s, s/4, Write{Rows: 1, Keys: 1, Only: 1}), []Step{
		{s, Pause{newRouting(setup, initial).topic(&rows[0]), 7 * s}},
		{4 * s, Write{Seed: 1, Rows: 100, Keys: 1, Only: 1}},
	})}
	if changed != nil {
		p.Steps = steps(p.Steps, []Step{{5 * s, Reconfigure{Set: changed}}})
	}
	return p
}

func TestHaltingRelayKeepsATopicPaused(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.DeadLetters = true
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{time.Second, Pause{busyTopic, 10 * time.Second}},
		{3 * time.Second, Reconfigure{Set: Settings{"RELAY_ON_POISON": "halt"}}},
		{6 * time.Second, Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
	}})
	if r.Records != 3 || !strings.Contains(r.Log, "halts at the first row of a paused topic") {
		t.Errorf("%d records; want 3, and a warning\n%s", r.Records, r.Log)
	}
}

func TestSettingsChangeWhileRowsWait(t *testing.T) {
	for name, c := range map[string]struct {
		initial, changed Settings
		log              string
	}{
		"a header from a column": {Settings{"ROUTER_HEADERS": "messageid={id}"}, nil, "in the background"},
		"another topic":          {nil, Settings{"ROUTER_TOPIC": "by.{payload.kind}"}, "in the background"},
		"another key and format": {nil, Settings{"OUTBOX_COLUMN_AGGREGATE_ID": "payload.order", "ROUTER_FORMAT": structured}, "in the background"},
		"halt":                   {nil, Settings{"RELAY_ON_POISON": "halt"}, "dead letters wait in"},
	} {
		for _, mode := range []relay.Mode{relay.WAL, relay.Polling} {
			t.Run(name+"/"+string(mode), func(t *testing.T) {
				t.Parallel()
				r := mustPass(t, changePlan(withStateTable(mode), c.initial, c.changed))
				if len(r.Exempted) > 0 || !strings.Contains(r.Log, c.log) {
					t.Errorf("exemptions: %v; want none, and %q in the log\n%s", r.Exempted, c.log, r.Log)
				}
			})
		}
	}
}

// Rows of different event types name the same topic, which is not allowed at first. If a poll defers one
// of them, it must not dead-letter a later one.
func TestRowsOfADisallowedTopicKeepTheirOrder(t *testing.T) {
	setup := withStateTable(relay.Polling)
	setup.Extended, setup.DeadLetters, setup.Delay = true, true, 30*time.Millisecond
	settings := Settings{
		"OUTBOX_COLUMN_PARTITION_KEY": "tenant", "ROUTER_TOPIC_MAP": "order=orders,order.closed=archive,user.created=signups",
		"ROUTER_TOPIC_ALLOW": "own.a,orders,archive,signups,*.closed",
	}
	for seed := range uint64(4) {
		mustPass(t, Plan{Setup: setup, Settings: settings, Steps: []Step{
			{3 * time.Second, Write{Seed: 1464868258447434 + seed, Rows: 41, Keys: 5}},
			{8 * time.Second, Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
		}})
	}
}
