package simulation

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// changePlan dead-letters a backlog of one key, restarts the relay if settings are changed, and
// writes that key while the backlog is released.
func changePlan(setup Setup, initial, changed Settings) Plan {
	const s = time.Second
	setup.Extended = true
	setup.DeadLetters = true
	setup.BatchRows = 5
	setup.Delay = 5 * time.Millisecond
	setup.Partitions = 3
	rows, _ := Write{Rows: 1, Keys: 1, Only: 1}.rows(setup)
	p := Plan{Setup: setup, Settings: initial, Steps: steps(every(6*s, 16*s, s/4, Write{Rows: 1, Keys: 1, Only: 1}), []Step{
		{At: s, Do: Pause{Topic: newRouting(setup, initial).topic(&rows[0]), For: 7 * s}},
		{At: 4 * s, Do: Write{Seed: 1, Rows: 100, Keys: 1, Only: 1}},
	})}
	if changed != nil {
		p.Steps = steps(p.Steps, []Step{{At: 5 * s, Do: Reconfigure{Set: changed}}})
	}
	return p
}

func TestHaltingRelayKeepsATopicPaused(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.DeadLetters = true
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Pause{Topic: busyTopic, For: 10 * time.Second}},
		{At: 3 * time.Second, Do: Reconfigure{Set: Settings{"RELAY_ON_POISON": "halt"}}},
		{At: 6 * time.Second, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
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
				if len(r.Excepted) > 0 || !strings.Contains(r.Log, c.log) {
					t.Errorf("exceptions: %v; want none, and %q in the log\n%s", r.Excepted, c.log, r.Log)
				}
			})
		}
	}
}

// Rows of different event types name the same topic, which is not allowed at first. If a poll defers one
// of them, it must not dead-letter a later one.
func TestRowsOfADisallowedTopicKeepTheirOrder(t *testing.T) {
	setup := withStateTable(relay.Polling)
	setup.Extended = true
	setup.DeadLetters = true
	setup.Delay = 30 * time.Millisecond
	settings := Settings{
		"OUTBOX_COLUMN_PARTITION_KEY": "tenant", "ROUTER_TOPIC_MAP": "order=orders,order.closed=archive,user.created=signups",
		"ROUTER_TOPIC_ALLOW": "own.a,orders,archive,signups,*.closed",
	}

	for seed := range uint64(4) {
		mustPass(t, Plan{Setup: setup, Settings: settings, Steps: []Step{
			{At: 3 * time.Second, Do: Write{Seed: 1464868258447434 + seed, Rows: 41, Keys: 5}},
			{At: 8 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
		}})
	}
}

// After a crash, the stream replays rows that the previous process has dead-lettered. They block no
// key, and the new settings allow their topic, but only their release may publish them.
func TestReplayedRowsWaitForTheirDeadLetters(t *testing.T) {
	setup := plain(checkpoint.Delete)
	setup.Extended = true
	setup.DeadLetters = true
	setup.Exact = true
	settings := Settings{"RELAY_POISON_SCOPE": "row", "ROUTER_TOPIC_ALLOW": "none"}
	r := mustPass(t, Plan{Setup: setup, Settings: settings, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
		{At: 3 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": ""}}},
		{At: 3 * time.Second, Do: Crash{Down: time.Second / 2}},
	}})
	if r.Records != 3 {
		t.Errorf("%d records, want 3\n%s", r.Records, r.Log)
	}
}

// After a crash of PostgreSQL, the slot replays published rows that the new settings do not allow.
// They get no dead letter, and must not restart the session each time they are replayed.
func TestPublishedRowsAreReplayedAsPoison(t *testing.T) {
	for _, scope := range []string{"key", "row"} {
		t.Run(scope, func(t *testing.T) {
			setup := plain(checkpoint.Mark)
			setup.Extended = true
			setup.DeadLetters = true
			setup.Exact = true
			setup.Delay = time.Millisecond
			r := mustPass(t, Plan{Setup: setup, Settings: Settings{"RELAY_POISON_SCOPE": scope}, Steps: []Step{
				{At: time.Second, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
				{At: 4 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 1, Only: 1}},
				{At: 6 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC_ALLOW": "none"}}},
				{At: 9 * time.Second, Do: Blackout{Down: time.Second}},
			}})
			if n := strings.Count(r.Log, "reload the blocked keys"); n > 2 {
				t.Errorf("%d restarts, want at most one for each transaction\n%s", n, r.Log)
			}
		})
	}
}

// Routing a backlog of dead letters again delays the start of a session, so it must not take a
// round trip for each small batch.
func TestDeadLettersAreRoutedInLargeBatches(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.Extended = true
	setup.DeadLetters = true
	setup.BatchRows = 1
	setup.Delay = 30 * time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 15 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, Poison: TooLarge}},
		{At: 16 * time.Second, Do: Write{Seed: 2, Rows: 400, Keys: 1, Only: 1}},
		{At: 24 * time.Second, Do: Reconfigure{Set: Settings{"ROUTER_SOURCE": "urn:shop"}}},
	}})
	if !regexp.MustCompile(`\[2\] t=[23]\d\.\d+s level=INFO msg=streaming`).MatchString(r.Log) {
		t.Errorf("the second process does not stream within 15 s\n%s", r.Log)
	}
}

// A request of a stopped relay reaches the former topic after its successor has published the event
// to the new one. The late copy is a duplicate, and not a first copy that is out of order.
func TestLateRequestToTheFormerTopic(t *testing.T) { // seed 456447853
	const s = time.Second
	setup := plain(checkpoint.Keep)
	setup.Extended = true
	setup.Slot = true
	one := func(seed uint64) Write { return Write{Seed: seed, Rows: 1, Keys: 1, Only: 1} }
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Unfenced}, Steps: []Step{
		{At: s, Do: one(1)}, {At: 3 * s, Do: StallKafka{For: 20 * s}}, {At: 4 * s, Do: one(2)},
		{At: 6 * s, Do: Reconfigure{Set: Settings{"ROUTER_TOPIC": "by.{payload.kind}"}, For: 6 * s}},
		{At: 7 * s, Do: Term{Relay: 0, Timeout: s / 4, Down: s}},
		{At: 18 * s, Do: one(3)},
	}})
	if r.Duplicates != 1 {
		t.Errorf("%d duplicates, want the late copy\n%s", r.Duplicates, r.Log)
	}
}
