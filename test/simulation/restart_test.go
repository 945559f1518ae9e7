package simulation

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// With RELAY_AFTER_PUBLISH=delete, a row is missing from the table whether the relay has polled it
// or the application has deleted it. The relay must tell them apart although its sessions or its
// process restart.
func TestDeletedRowIsStreamedAfterSessionRestarts(t *testing.T) {
	const ms, s = time.Millisecond, time.Second
	fallback := func(more ...Step) []Step {
		return sorted(append(more, Step{2 * s, FailStream{3 * s}}, Step{3 * s, Write{Seed: 1, Rows: 3, Keys: 1}}))
	}
	deleted := Write{Seed: 2, Rows: 1, Keys: 6, Delete: true}
	for name, steps := range map[string][]Step{
		"walrelay_state is locked when polling begins": fallback(Step{3 * s, LockState{12 * s}}, Step{7 * s, deleted}), // seed 1019931950
		"the table is locked during the handover": { // seed 1019931496
			{4 * s, Kill{0, 2 * s}},
			{4500 * ms, Housekeeping{Noise: 10_000}},
			{5 * s, ReplaceSlot{}},
			{5500 * ms, Write{Seed: 1, Rows: 3, Keys: 1}},
			{5600 * ms, deleted},
			{5700 * ms, lockTableDuringHandover{9 * s}},
		},
		"the polling connection is terminated": fallback(Step{6 * s, deleted}, Step{8 * s, Terminate{}}),
		"the polling connection hangs":         fallback(Step{6 * s, deleted}, Step{8 * s, StallPostgres{0, 20 * s}}),
		"the relay is killed during polling":   fallback(Step{6 * s, deleted}, Step{8 * s, Kill{0, s}}),
		"PostgreSQL crashes during polling":    fallback(Step{6 * s, deleted}, Step{8 * s, Crash{s, 0}}),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, exact := range []bool{false, true} {
				setup := withStateTable(relay.Auto)
				setup.After = checkpoint.Delete
				setup.Exact = exact
				setup.Retry = 15 * s
				setup.Delay = 5 * ms
				r := mustPass(t, Plan{Setup: setup, Steps: steps})
				if r.Records != 4 || strings.Contains(r.Log, "cause=polled") || strings.Count(r.Log, "handover complete") != 2 {
					t.Errorf("exactly-once %v: %d records; want 4, after a second handover without a gap\n%s", exact, r.Records, r.Log)
				}
			}
		})
	}
}

// lockTableDuringHandover waits until the relay has stored the phase "copying".
type lockTableDuringHandover struct{ For time.Duration }

func (a lockTableDuringHandover) String() string {
	return "at the next handover, " + LockTable(a).String()
}

func (a lockTableDuringHandover) do(w *world) {
	if w.storedPhase() == "copying" {
		LockTable(a).do(w)
		return
	}
	w.later(5*time.Millisecond, func() { a.do(w) })
}

// A relay is cut off while it polls. Another one polls and exits before the first reconnects, which
// must not take the other's rows for ones that the application has deleted.
func TestRowsPolledByAnotherRelayAreNotStreamed(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.After = checkpoint.Delete
	setup.Relays = 2
	setup.Retry = time.Minute
	for first := range 2 {
		r := mustPass(t, Plan{Setup: setup, Steps: []Step{
			{0, Kill{1 - first, 6 * s}},
			{2 * s, FailStream{30 * s}},
			{3 * s, Write{Seed: 1, Rows: 3, Keys: 1}},
			{5 * s, Unplug{first, 30 * s}},
			{10 * s, Write{Seed: 2, Rows: 3, Keys: 1}},
			{30 * s, Kill{1 - first, 2 * time.Minute}},
		}})
		if r.Records != 6 || r.Read != 6 {
			t.Errorf("%d records, %d polled; want 6 of each\n%s", r.Records, r.Read, r.Log)
		}
	}
}

// A session fails for another reason while a partition has no leader. The next one resends only what
// Kafka has not acknowledged.
func TestAcknowledgedEventsAreNotResentAfterAFailure(t *testing.T) {
	const ms = time.Millisecond
	for name, steps := range map[string][]Step{
		"a topic denies writes, and a queued record is too large": { // seed 1019927841
			{409 * ms, OfflinePartition{"own.b", time.Minute}},
			{1277 * ms, IsolateLeader{0, 20 * time.Second}},
			{2636 * ms, Write{Seed: 0x3ccadd2100009, Rows: 1, Size: 750009, Keys: 9}},
			{5429 * ms, CloseTopic{Topic: "own.a", Exists: true, For: 87 * time.Second}},
			{6761 * ms, Write{Seed: 0x3ccadd2100010, Rows: 1, Size: 16, Keys: 2}},
			{16042 * ms, Write{Seed: 0x3ccadd2100023, Rows: 3, Size: 10, Keys: 5, Poison: TooLarge}},
		},
		"a topic is missing, and a broker rejects a record": { // seed 1019929305
			{186 * ms, Write{Seed: 0x3ccae2d90006f, Rows: 37, Size: 52, Keys: 13}},
			{1369 * ms, CloseTopic{Topic: "own.a", For: 30 * time.Second}},
			{2000 * ms, Outage{-1, 5 * time.Second}},
			{2100 * ms, Write{Seed: 0x3ccae2d900061, Rows: 43, Size: 42, Keys: 3}},
			{2200 * ms, Write{Seed: 0x3ccae2d900069, Rows: 242, Size: 50, Keys: 3}},
			{2300 * ms, Write{Seed: 0x3ccae2d900073, Rows: 17, Size: 17, Keys: 1, Poison: Refused}},
			{3998 * ms, OfflinePartition{"own.b", 32 * time.Second}},
		},
		"the operator pauses a topic while another is missing": {
			{0, CloseTopic{Topic: "own.a", For: 30 * time.Second}},
			{2000 * ms, Write{Seed: 1, Rows: 100, Keys: 3}},
			{4000 * ms, Pause{"own.b", 5 * time.Second}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			setup := defaults()
			setup.Partitions = 4
			if r := mustPass(t, Plan{Setup: setup, Steps: steps}); r.Duplicates > 0 {
				t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
			}
		})
	}
}

// The connection stalls at the end of a retry of dead letters. That must not delay a shutdown past its timeout.
func TestShutdownDuringAStalledRetry(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.DeadLetters = true
	setup.Delay = 5 * time.Millisecond
	p := Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "2s"}, Steps: []Step{
		{time.Second, Pause{"app.order.created", 4 * time.Second}},
		{3 * time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
	}}
	ended, err := time.ParseDuration(regexp.MustCompile(`t=(\S+) level=INFO msg="published dead letters"`).FindStringSubmatch(mustPass(t, p).Log)[1])
	if err != nil {
		t.Fatal(err)
	}
	p.Steps = append(p.Steps, Step{ended + time.Millisecond, StallPostgres{0, 40 * time.Second}}, Step{ended + time.Second, Term{0, time.Minute, time.Second}})
	mustPass(t, p)
}
