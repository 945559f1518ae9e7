package simulation

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/relay"
)

// rejectTopic makes the brokers reject every record of busyTopic as invalid.
type rejectTopic struct{ For time.Duration }

func (a rejectTopic) String() string {
	return fmt.Sprintf("the brokers reject the records of %s for %v", busyTopic, a.For)
}

func (a rejectTopic) do(w *world) {
	w.resetEpochs(a.For)
	w.fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: busyTopic, Err: kerr.InvalidRecord, Count: -1}, a.For)
}

// lastRowArrived asserts that Kafka has the last row of a transaction.
type lastRowArrived struct{ Of Write }

func (a lastRowArrived) String() string {
	return fmt.Sprintf("the last row of transaction %d is published", a.Of.Seed)
}

func (a lastRowArrived) do(w *world) {
	if !w.ledger.acked(a.Of.eventID(a.Of.Rows - 1)) {
		w.violate(Progress, "the last row of transaction %d is not published", a.Of.Seed)
	}
}

// unattended returns a setup whose operator leaves the dead letters alone for a minute.
func unattended(mode relay.Mode) Setup {
	setup := withStateTable(mode)
	setup.DeadLetters = true
	setup.Delay = 2 * time.Millisecond
	setup.Review = time.Minute
	return setup
}

func TestPauseInterruptsBisection(t *testing.T) {
	const s = time.Second
	retry := []Step{{At: 3 * s, Do: Pause{Topic: busyTopic, For: 5 * s}}}
	for name, c := range map[string]struct {
		mode      relay.Mode
		batchRows int
		steps     []Step
	}{
		"poll":                             {relay.Polling, 2000, nil},
		"retry before polling":             {relay.Polling, 2000, retry},
		"retry before streaming":           {relay.WAL, 2000, retry},
		"background retry while polling":   {relay.Polling, 250, retry},
		"background retry while streaming": {relay.WAL, 250, retry},
		"recovery from the table":          {relay.WAL, 2000, []Step{{At: 4 * s, Do: Kill{Down: 4 * s}}, {At: 7 * s, Do: ReplaceSlot{}}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			setup := unattended(c.mode)
			setup.BatchRows = c.batchRows

			steps := slices.Concat(c.steps, []Step{
				{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
				{At: 5 * s, Do: rejectTopic{For: 25 * s}},
				{At: 5 * s, Do: SlowKafka{Delay: 50 * time.Millisecond, For: 25 * s}},
				{At: 17 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
				{At: 18 * s, Do: Pause{Topic: busyTopic, For: 15 * s}},
				{At: 26 * s, Do: othersFlow{}},
			})

			for key := 1; key <= 300; key++ {
				steps = append(steps, Step{At: 6 * s, Do: Write{Seed: uint64(100 + key), Rows: 1, Keys: 1, Only: key}})
			}

			r := mustPass(t, Plan{Setup: setup, Steps: sorted(steps)})
			if restarts := strings.Count(r.Log, "reason=kafka_row"); restarts != 1 || r.Duplicates > 0 {
				t.Errorf("rejections have ended %d sessions and caused %d duplicates, want 1 and 0\n%s", restarts, r.Duplicates, r.Log)
			}
		})
	}
}

func TestInterruptedBisectionDoesNotStartOver(t *testing.T) {
	const s, rejected = time.Second, 60
	setup := unattended(relay.Polling)
	setup.BatchRows = 2000

	steps := []Step{
		{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 5 * s, Do: rejectTopic{For: 50 * s}},
		{At: 5 * s, Do: SlowKafka{Delay: 70 * time.Millisecond, For: 50 * s}},
	}
	for key := 1; key <= rejected; key++ {
		steps = append(steps, Step{At: 6 * s, Do: Write{Seed: uint64(100 + key), Rows: 1, Keys: 1, Only: key}})
	}

	r := mustPass(t, Plan{Setup: setup, Steps: steps})
	if want := rejected * 14 / 10; r.Hits < rejected || r.Hits > want {
		t.Errorf("Kafka has rejected %d requests, want %d to %d", r.Hits, rejected, want)
	}
}

func TestRejectionCostsNoPollingInterval(t *testing.T) {
	const s = time.Second
	setup := unattended(relay.Polling)
	setup.Extended = true
	write := Write{Seed: 2, Rows: 6, Keys: 1, Only: 1}

	steps := []Step{{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}}, {At: 15 * s, Do: write}, {At: 29 * s, Do: lastRowArrived{Of: write}}}
	for row := range write.Rows - 1 {
		steps = append(steps, Step{At: s, Do: Refuse{Err: kerr.InvalidRecord, Seed: write.Seed, Row: row, For: 40 * s}})
	}

	mustPass(t, Plan{Setup: setup, Settings: Settings{"RELAY_POISON_SCOPE": "row", "POLLING_INTERVAL": "10s"}, Steps: sorted(steps)})
}

// publishedExcept asserts that Kafka has the events of all topics but these.
type publishedExcept struct{ Topics []string }

func (a publishedExcept) String() string {
	return fmt.Sprintf("all events are published, except those of %v", a.Topics)
}

func (a publishedExcept) do(w *world) {
	for _, e := range w.eventsOf(w.pg.Txns()) {
		if topic, _ := routed(e.row); !slices.Contains(a.Topics, topic) && !w.ledger.acked(e.row.EventID) {
			w.violate(Progress, "event %s of topic %s is not published", e.row.EventID, topic)
			return
		}
	}
}

// What keeps an event of the stream waiting, such as an outage of the schema registry, can affect the retry too.
func TestStalledRetryDoesNotStopOtherTopics(t *testing.T) {
	const s = time.Second
	setup := unattended(relay.WAL)
	setup.BatchBytes = 4 << 10

	steps := []Step{
		{At: s, Do: CloseTopic{Topic: owned[0], For: 30 * s}},
		{At: s, Do: CloseTopic{Topic: busyTopic, For: 30 * s}},
		{At: s, Do: Pause{Topic: busyTopic, For: 9 * s}},
		{At: 4 * s, Do: Write{Seed: 1, Rows: 20, Size: 2 << 10, Keys: 1, Only: 1}},
		{At: 6 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
		{At: 22 * s, Do: Write{Seed: 3, Rows: 20, Keys: 3}},
		{At: 26 * s, Do: publishedExcept{Topics: []string{owned[0], busyTopic}}},
	}

	if r := mustPass(t, Plan{Setup: setup, Steps: steps}); !strings.Contains(r.Log, "in the background") {
		t.Errorf("the retry has not started in the background:\n%s", r.Log)
	}
}
