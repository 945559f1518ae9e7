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
		return sorted(append(more, Step{At: 2 * s, Do: FailStream{For: 3500 * ms}}, Step{At: 3 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1}}))
	}

	deleted := Write{Seed: 2, Rows: 1, Keys: 6, Delete: true}
	for name, steps := range map[string][]Step{
		"walrelay_state is locked when polling begins": fallback(Step{At: 3 * s, Do: LockState{For: 12 * s}}, Step{At: 7 * s, Do: deleted}), // seed 1019931950
		"the table is locked during the handover": { // seed 1019931496
			{At: 4 * s, Do: Kill{Relay: 0, Down: 2 * s}},
			{At: 4500 * ms, Do: Housekeeping{Noise: 10_000}},
			{At: 5 * s, Do: ReplaceSlot{}},
			{At: 5500 * ms, Do: Write{Seed: 1, Rows: 3, Keys: 1}},
			{At: 5600 * ms, Do: deleted},
			{At: 5700 * ms, Do: lockTableDuringHandover{For: 9 * s}},
		},
		"the polling connection is terminated": fallback(Step{At: 6 * s, Do: deleted}, Step{At: 8 * s, Do: Terminate{}}),
		"the polling connection hangs":         fallback(Step{At: 6 * s, Do: deleted}, Step{At: 8 * s, Do: StallPostgres{Relay: 0, For: 20 * s}}),
		"the relay is killed during polling":   fallback(Step{At: 6 * s, Do: deleted}, Step{At: 8 * s, Do: Kill{Relay: 0, Down: s}}),
		"PostgreSQL crashes during polling":    fallback(Step{At: 6 * s, Do: deleted}, Step{At: 8 * s, Do: Crash{Down: s}}),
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
			{At: 0, Do: Kill{Relay: 1 - first, Down: 6 * s}},
			{At: 2 * s, Do: FailStream{For: 30 * s}},
			{At: 3 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1}},
			{At: 5 * s, Do: Unplug{Relay: first, For: 30 * s}},
			{At: 10 * s, Do: Write{Seed: 2, Rows: 3, Keys: 1}},
			{At: 30 * s, Do: Kill{Relay: 1 - first, Down: 2 * time.Minute}},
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
			{At: 409 * ms, Do: OfflinePartition{Topic: "own.b", For: time.Minute}},
			{At: 1277 * ms, Do: IsolateLeader{Broker: 0, For: 20 * time.Second}},
			{At: 2636 * ms, Do: Write{Seed: 0x3ccadd2100009, Rows: 1, Size: 750009, Keys: 9}},
			{At: 5429 * ms, Do: CloseTopic{Topic: "own.a", Exists: true, For: 87 * time.Second}},
			{At: 6761 * ms, Do: Write{Seed: 0x3ccadd2100010, Rows: 1, Size: 16, Keys: 2}},
			{At: 16042 * ms, Do: Write{Seed: 0x3ccadd2100023, Rows: 3, Size: 10, Keys: 5, Poison: TooLarge}},
		},
		"a topic is missing, and a broker rejects a record": { // seed 1019929305
			{At: 186 * ms, Do: Write{Seed: 0x3ccae2d90006f, Rows: 37, Size: 52, Keys: 13}},
			{At: 1369 * ms, Do: CloseTopic{Topic: "own.a", For: 30 * time.Second}},
			{At: 2000 * ms, Do: Outage{Broker: -1, For: 5 * time.Second}},
			{At: 2100 * ms, Do: Write{Seed: 0x3ccae2d900061, Rows: 43, Size: 42, Keys: 3}},
			{At: 2200 * ms, Do: Write{Seed: 0x3ccae2d900069, Rows: 242, Size: 50, Keys: 3}},
			{At: 2300 * ms, Do: Write{Seed: 0x3ccae2d900073, Rows: 17, Size: 17, Keys: 1, Poison: Refused}},
			{At: 3998 * ms, Do: OfflinePartition{Topic: "own.b", For: 32 * time.Second}},
		},
		"the operator pauses a topic while another is missing": {
			{At: 0, Do: CloseTopic{Topic: "own.a", For: 30 * time.Second}},
			{At: 2000 * ms, Do: Write{Seed: 1, Rows: 100, Keys: 3}},
			{At: 4000 * ms, Do: Pause{Topic: "own.b", For: 5 * time.Second}},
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
		{At: time.Second, Do: Pause{Topic: "app.order.created", For: 4 * time.Second}},
		{At: 3 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
	}}

	ended, err := time.ParseDuration(regexp.MustCompile(`t=(\S+) level=INFO msg="published dead letters"`).FindStringSubmatch(mustPass(t, p).Log)[1])
	if err != nil {
		t.Fatal(err)
	}
	p.Steps = append(p.Steps, Step{At: ended + time.Millisecond, Do: StallPostgres{Relay: 0, For: 40 * time.Second}}, Step{
		At: ended + time.Second,
		Do: Term{Relay: 0, Timeout: time.Minute, Down: time.Second},
	})
	mustPass(t, p)
}
