package simulation

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

// busyTopic receives the rows of a Write with Only set.
const busyTopic = "app.order.created"

// othersFlow asserts that busyTopic has a backlog, and that all older events of other topics are
// published.
type othersFlow struct{ Age time.Duration }

func (a othersFlow) String() string {
	return fmt.Sprintf("only topic %s has unpublished events older than %v", busyTopic, a.Age)
}

func (a othersFlow) do(w *world) {
	backlog := false
	for _, e := range w.eventsOf(w.pg.Txns()) {
		switch topic, _ := routed(e.row); {
		case w.ledger.acked(e.row.EventID), time.Since(e.txn.CommitTime) < a.Age:
		case topic == busyTopic:
			backlog = true
		default:
			w.violate(Progress, "event %s of topic %s is not published", e.row.EventID, topic)
			return
		}
	}
	if !backlog || len(w.pg.DeadLetters()) == 0 {
		w.violate(Progress, "topic %s has no backlog in the dead-letter table", busyTopic)
	}
}

// eachDiverting runs a test for each mode and guarantee with the relay's own tables.
func eachDiverting(t *testing.T, test func(*testing.T, Setup)) {
	all := with(havingState(slices.Concat(streams(), tables())), func(s *Setup) {
		s.DeadLetters = true
		s.BatchRows = 20
		s.Delay = 2 * time.Millisecond
	})
	for _, setup := range slices.Concat(all, exactly(all)) {
		t.Run(short(setup), func(t *testing.T) {
			t.Parallel()
			test(t, setup)
		})
	}
}

func TestOfflinePartitionDoesNotStopOtherTopics(t *testing.T) {
	const s = time.Second
	for name, steps := range map[string][]Step{
		"unattended": {{At: 40 * s, Do: othersFlow{Age: 2 * s}}},
		"paused":     {{At: 6 * s, Do: Pause{Topic: busyTopic, For: 45 * s}}, {At: 20 * s, Do: othersFlow{Age: 2 * s}}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachDiverting(t, func(t *testing.T, setup Setup) {
				r := run(t, Plan{Setup: setup, Steps: sorted(slices.Concat(steps, load(s, 55*s, 2*s), []Step{
					{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
					{At: 3 * s, Do: OfflinePartition{Topic: busyTopic, For: 42 * s}},
					{At: 4 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
					{At: 5 * s, Do: Write{Seed: 3, Rows: 400, Size: 12 << 10, Keys: 1, Only: 1}},
				}))})
				if len(r.Violations) > 0 || r.Duplicates > 0 {
					t.Fatalf("%d duplicates; %v\n%s", r.Duplicates, r.Violations, r.Log)
				}
			})
		})
	}
}

// releasePlan resumes busyTopic after 8 s, with a backlog of the given size.
func releasePlan(setup Setup, rows int, more ...Step) Plan {
	const s = time.Second
	return Plan{Setup: setup, Steps: sorted(slices.Concat(more, load(7*s, 13*s, s/4), every(7*s+1, 13*s, s/4, Write{Rows: 1, Keys: 1, Only: 1}), []Step{
		{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
		{At: s, Do: Pause{Topic: busyTopic, For: 7 * s}},
		{At: 4 * s, Do: Write{Seed: 2, Rows: rows, Keys: 1, Only: 1}},
	}))}
}

func TestReleaseDoesNotDelayOtherTopics(t *testing.T) {
	eachDiverting(t, func(t *testing.T, setup Setup) {
		setup.BatchRows = 5
		r := run(t,
			releasePlan(setup, 1000, Step{
				At: 9 * time.Second,
				Do: SlowKafka{Delay: 20 * time.Millisecond, For: 5 * time.Second},
			}, Step{At: 14 * time.Second, Do: othersFlow{Age: time.Second}}))
		if len(r.Violations) > 0 || r.Duplicates > 0 {
			t.Fatalf("%d duplicates; %v\n%s", r.Duplicates, r.Violations, r.Log)
		}
	})
}

func TestCrashesDuringRelease(t *testing.T) {
	eachDiverting(t, func(t *testing.T, setup Setup) {
		setup.BatchRows = 5
		kills := every(10*time.Second, 20*time.Second, 2113*time.Millisecond, Kill{Relay: 0, Down: time.Second})
		r := run(t, releasePlan(setup, 800, kills...))
		if releases := strings.Count(fmt.Sprint(r.Log), "in the background"); len(r.Violations) > 0 || releases < 2 {
			t.Fatalf("%d releases; %v\n%s", releases, r.Violations, r.Log)
		}
	})
}
