package simulation

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/postgres/leader"
	"walrelay/relay"
	"walrelay/test/harness/logcheck"
)

const yieldMessage = "yielding to a standby"

// leaderSetups returns each relay mode with each delivery mode.
func leaderSetups() []Setup {
	all := []Setup{withStateTable(relay.WAL), withStateTable(relay.Polling), withStateTable(relay.Auto)}
	return with(slices.Concat(all, exactly(all)), func(s *Setup) { s.Delay = time.Millisecond })
}

func TestLeaderWithoutKafkaYields(t *testing.T) {
	for _, setup := range paired(leaderSetups()) {
		for _, broker := range []int{-1, 0} {
			t.Run(fmt.Sprint(short(setup), "/broker ", broker), func(t *testing.T) {
				t.Parallel()
				setup := setup
				setup.Brokers = 3
				setup.Partitions = 3
				mustPass(t, Plan{Setup: setup, Steps: steps(load(time.Second, 30*time.Second, time.Second), []Step{
					{At: 10 * time.Second, Do: IsolateLeader{Broker: broker, For: 100 * time.Second}}, {At: 100 * time.Second, Do: flowing{}},
				})})
			})
		}
	}
}

// withoutTopics deletes the topics before their first event, so that the relay must create them.
type withoutTopics struct{}

func (withoutTopics) String() string { return "the topics do not exist yet" }

func (withoutTopics) do(w *world) {
	for _, topic := range w.topics {
		if err := w.kafka.DeleteTopic(topic); err != nil {
			w.violate(Progress, "delete topic %s: %v", topic, err)
		}
	}
}

// While its events wait for a new topic, the leader has no record in flight that would reveal the broken route.
func TestLeaderWithoutTheControllerYields(t *testing.T) {
	const controller = 2 // kfake's last broker

	for _, setup := range paired(leaderSetups()) {
		t.Run(short(setup), func(t *testing.T) {
			t.Parallel()
			setup.Brokers = 3
			setup.Partitions = 1
			mustPass(t, Plan{Setup: setup, Steps: []Step{
				{At: 5 * time.Second, Do: withoutTopics{}},
				{At: 10 * time.Second, Do: IsolateLeader{Broker: controller, For: 100 * time.Second}},
				{At: 12 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
				{At: 100 * time.Second, Do: flowing{}},
			}})
		})
	}
}

func TestKafkaOutageCausesNoYield(t *testing.T) {
	for _, setup := range paired(leaderSetups()) {
		t.Run(short(setup), func(t *testing.T) {
			t.Parallel()
			r := mustPass(t, Plan{Setup: setup, Steps: steps(load(time.Second, 20*time.Second, time.Second), []Step{
				{At: 10 * time.Second, Do: Outage{Broker: -1, For: 2 * time.Minute}},
			})})
			if strings.Contains(r.Log, yieldMessage) {
				t.Errorf("a relay yielded:\n%s", r.Log)
			}
		})
	}
}

// freeze silences the first relay's connections to PostgreSQL, and asserts that none of them holds
// the advisory lock after leader.IdleTimeout.
type freeze struct{ held *int }

func (freeze) String() string { return "relay 0 freezes and must lose the lock" }

func (a freeze) do(w *world) {
	StallPostgres{Relay: 0, For: leader.IdleTimeout + 3*time.Second}.do(w)
	w.later(time.Second, func() {
		holder := w.lockHolder()
		if holder == nil {
			return
		}

		*a.held++
		w.later(leader.IdleTimeout, func() {
			if w.lockHolder() == holder {
				w.violate(Progress, "backend %d of the frozen relay still holds the lock", holder.PID())
			}
		})
	})
}

// The relay freezes after each round trip of its startup in turn.
func TestFrozenLeaderLosesTheLock(t *testing.T) {
	for _, setup := range exactly([]Setup{withStateTable(relay.WAL), withStateTable(relay.Polling)}) {
		t.Run(short(setup), func(t *testing.T) {
			t.Parallel()
			setup.Delay = time.Millisecond
			held := 0
			for at := setup.Delay / 2; at < 200*setup.Delay; at += 2 * setup.Delay {
				mustPass(t, Plan{Setup: setup, Steps: []Step{{At: at, Do: freeze{held: &held}}}})
			}
			if held == 0 {
				t.Error("the relay never froze with the lock")
			}
		})
	}
}

func TestLeaderFrozenBetweenSessionsLosesTheLock(t *testing.T) {
	held := 0
	mustPass(t, Plan{Setup: withStateTable(relay.WAL), Steps: steps(load(time.Second, 7*time.Second, time.Second), []Step{
		{At: 4500 * time.Millisecond, Do: StallKafka{For: 40 * time.Second}},
		{At: 7 * time.Second, Do: Terminate{Replication: true}},
		{At: 9 * time.Second, Do: freeze{held: &held}},
	})})
	if held == 0 {
		t.Error("the relay did not hold the lock while it waited for Kafka")
	}
}

// PostgreSQL restarts while a polling leader waits for a slow broker to describe a topic. The leader must not
// send its record after the standby has published newer events of the key.
func TestPollerNoticesAClosedConnectionWhileItWaitsForKafka(t *testing.T) {
	setup := withStateTable(relay.Polling)
	setup.Relays = 2
	setup.Partitions = 4
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 2662 * time.Millisecond, Do: SlowKafka{Delay: 1870 * time.Millisecond, For: 8567 * time.Millisecond}},
		{At: 3472 * time.Millisecond, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 9777 * time.Millisecond, Do: Write{Seed: 2, Rows: 5, Keys: 1, Only: 1}},
		{At: 9865 * time.Millisecond, Do: Stop{Timeout: 10 * time.Second, Down: 2 * time.Second}},
	}})
}

// The publication is repaired while the relay that found the fault still waits for Kafka.
func TestNoExitForAPublicationThatWasRepairedMeanwhile(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.Relays = 2
	setup.Exact = true
	setup.Delay = time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 2 * time.Second, Do: IsolateLeader{Broker: -1, For: time.Minute}},
		{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1}},
		{At: 3500 * time.Millisecond, Do: Unpublish{For: 4 * time.Second}},
	}})
	if !strings.Contains(r.Log, "waiting for kafka before the stream starts again") {
		t.Errorf("the relay did not wait for Kafka\n%s", r.Log)
	}
}

// A release resends a rejected batch row by row, which takes longer than the lease although Kafka answers each
// request promptly. The relay must verify its lock and keep its stream alive meanwhile.
func TestLeaseIsRenewedWhileRowsAreResentSingly(t *testing.T) { // seed 1058570643
	const s = time.Second
	setup := defaults()
	setup.Slot = true
	setup.Delay = 30 * time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 5 * s, Do: Pause{Topic: busyTopic, For: 15 * s}},
		{At: 14 * s, Do: Write{Seed: 1, Rows: 2100, Keys: 1, Only: 1}},
		{At: 14 * s, Do: Refuse{Err: kerr.InvalidRecord, Seed: 1, Row: 300, For: 30 * s}},
	}})
	logcheck.Absent(t, r.Log, "the process was stopped for longer than its lease")
	logcheck.Absent(t, r.Log, "no message from PostgreSQL for longer than wal_sender_timeout")
}
