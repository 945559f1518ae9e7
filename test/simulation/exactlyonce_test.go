package simulation

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// Exactly-once must survive a fault between two related steps, such as a Kafka commit and the row
// update. Each case is rerun with its fault at many different instants.
func TestPlannedExactlyOnce(t *testing.T) {
	exact := func(s Setup) Setup { s.Exact = true; return s }
	warm := Step{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}}
	large := Write{Seed: 2, Rows: 3000, Keys: 5, Size: 500, Others: 40} // spans several Kafka transactions
	swept := exact(withStateTable(relay.WAL))
	swept.Slot = true
	swept.Sweep = time.Second
	few := func(at time.Duration) Step { return Step{At: at, Do: Write{Seed: uint64(at), Rows: 3, Keys: 3}} }
	deadLettering := func(s Setup) Setup { s.DeadLetters = true; return exact(s) }
	poison := func(at time.Duration, what Poison) Step {
		return Step{At: at, Do: Write{Seed: uint64(at), Rows: 5, Keys: 2, Poison: what}}
	}

	among := []Step{few(3990 * time.Millisecond), poison(4*time.Second, Unroutable), few(4050 * time.Millisecond), few(4200 * time.Millisecond)}
	retried := []Step{
		{At: 2 * time.Second, Do: Write{Seed: 3, Rows: 5, Keys: 1, Poison: Unroutable}}, {At: 3 * time.Second, Do: Write{Seed: 4, Rows: 5, Keys: 1}},
		{At: 4 * time.Second, Do: review{}}, few(4050 * time.Millisecond), few(4200 * time.Millisecond),
	}

	crashes := []Action{Kill{Relay: 0, Down: time.Second}, Terminate{Replication: true}, Terminate{Replication: false}, Outage{Broker: -1, For: 3 * time.Second}}
	for _, c := range []struct {
		name  string
		setup Setup
		steps []Step
		do    []Action // faults; one per run, at offsets 13 ms apart after from
		from  time.Duration
	}{
		{"a large transaction is published in part", exact(plain(checkpoint.Mark)), []Step{{At: 4 * time.Second, Do: large}},
			[]Action{Kill{Relay: 0, Down: time.Second}, Terminate{Replication: true}, Outage{Broker: -1, For: 3 * time.Second}}, 4 * time.Second},
		{"rows are locked, and cannot be marked", exact(withStateTable(relay.Polling)),
			[]Step{few(3900 * time.Millisecond), {At: 3950 * time.Millisecond, Do: LockRows{Rows: 3, For: 6 * time.Second}}, few(4 * time.Second)},
			[]Action{Kill{Relay: 0, Down: time.Second}}, 4 * time.Second},
		{"the slot is dropped", exact(withStateTable(relay.Auto)),
			[]Step{few(4 * time.Second), {At: 4050 * time.Millisecond, Do: DropSlot{}}, few(4100 * time.Millisecond)},
			[]Action{Kill{Relay: 0, Down: time.Second}}, 4 * time.Second},
		{"rows are published from the table, and the slot reverts to its saved LSN", swept,
			[]Step{few(3 * time.Second), {At: 3900 * time.Millisecond, Do: Unpublish{For: 300 * time.Millisecond}}, few(4 * time.Second)},
			[]Action{Crash{Down: time.Second}}, 8800 * time.Millisecond},
		{"the response to a commit is lost", exact(plain(checkpoint.Delete)), []Step{few(4 * time.Second), few(4100 * time.Millisecond)},
			[]Action{RequestError{Key: kmsg.EndTxn, Err: kerr.UnknownServerError, Count: 1, For: time.Second},
				RequestError{Key: kmsg.EndTxn, Err: kerr.ProducerFenced, Count: 1, For: time.Second}}, 4 * time.Second},
		{"a row is dead-lettered", deadLettering(plain(checkpoint.Mark)), among, crashes, 4 * time.Second},
		{"a row is dead-lettered, and settled rows are deleted", deadLettering(plain(checkpoint.Delete)), among, crashes[:1], 4 * time.Second},
		{"a row is dead-lettered in polling mode", deadLettering(withStateTable(relay.Polling)), among, crashes, 4 * time.Second},
		{"rows are dead-lettered while they are locked", deadLettering(withStateTable(relay.Auto)),
			append([]Step{{At: 4 * time.Second, Do: LockRows{Rows: 5, For: 400 * time.Millisecond}}}, among...), []Action{DropSlot{}, crashes[0]}, 4 * time.Second},
		{"a broker rejects a row", deadLettering(plain(checkpoint.Mark)),
			[]Step{poison(4*time.Second, Refused), few(4050 * time.Millisecond), few(4200 * time.Millisecond)}, crashes[:1], 4 * time.Second},
		{"rows that were dead-lettered are published", deadLettering(plain(checkpoint.Mark)), retried, crashes, 5300 * time.Millisecond},
		{"rows that were dead-lettered are published in polling mode", deadLettering(withStateTable(relay.Polling)), retried, crashes, 4400 * time.Millisecond},
		{"dead letters are published while their rows are locked", deadLettering(withStateTable(relay.Polling)),
			append([]Step{{At: 3001 * time.Millisecond, Do: LockRows{Rows: 5, For: 6 * time.Second}}}, retried...), crashes[:1], 4400 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.setup.Delay = 5 * time.Millisecond
			for _, do := range c.do {
				for at := c.from; at < c.from+500*time.Millisecond; at += 13 * time.Millisecond {
					p := Plan{Seed: uint64(at), Setup: c.setup, Steps: append([]Step{warm}, c.steps...)}
					p.Steps = sorted(append(p.Steps, Step{At: at, Do: do}, few(c.from+time.Second)))
					if r := run(t, p); len(r.Violations) > 0 || r.Duplicates > 0 {
						t.Fatalf("%v at %v: %d duplicates; %v\n%s\n%s", do, at, r.Duplicates, r.Violations, r.Plan, r.Log)
					}
				}
			}
		})
	}
}

// A session that starts while walrelay_state is locked must store its progress after the lock has
// ended. Otherwise a transaction that is larger than the window stops the stream for good.
func TestProgressIsStoredAfterALockAtTheStart(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.Exact = true
	setup.Delay = time.Millisecond
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 10, Keys: 5}},
		{At: 3 * time.Second, Do: LockState{For: 6 * time.Second}},
		{At: 4 * time.Second, Do: Kill{Relay: 0, Down: time.Second}},
		{At: 10 * time.Second, Do: Write{Seed: 2, Rows: windowRows + 100, Keys: 5}},
	}})
}

// A halting relay meets an oversized row while the broker rejects an earlier one. It must halt at
// the earlier row first, because it can never get past the later one.
func TestHaltsAtTheEarlierOfTwoPoisonRows(t *testing.T) {
	for _, exact := range []bool{false, true} {
		setup := plain(checkpoint.Mark)
		setup.Exact = exact
		setup.Delay = 5 * time.Millisecond
		mustPass(t, Plan{Setup: setup, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
			{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 10, Keys: 1, Only: 1, Poison: Refused}},
			{At: 3 * time.Second, Do: Write{Seed: 3, Rows: 1, Keys: 1, Only: 1, Poison: TooLarge, Delete: true}},
		}})
	}
}

// An operator skips a deleted row by advancing the slot. The relay must not halt with that advice while
// earlier events wait for their partition.
func TestHaltsOnlyAfterEarlierEventsAreAcknowledged(t *testing.T) {
	r := mustPass(t, Plan{Setup: plain(checkpoint.Delete), Steps: []Step{
		{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 2 * time.Second, Do: OfflinePartition{Topic: busyTopic, For: time.Minute}},
		{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 30, Keys: 9, Only: 1, Delete: true}},
		{At: 4 * time.Second, Do: Write{Seed: 3, Rows: 1, Keys: 1, Only: 1, Poison: Huge, Delete: true}},
	}})
	if _, halt, halted := strings.Cut(r.Log, "cannot be published"); !halted || strings.Contains(halt, "were not acknowledged") {
		t.Errorf("want a halt without unacknowledged events\n%s", r.Log)
	}
}

// No event asks for the checkpoint topic, so the relay itself must try again to create it.
func TestCheckpointTopicIsCreatedOnceThatIsAllowed(t *testing.T) {
	setup := withStateTable(relay.WAL)
	setup.Exact = true
	setup.Delay = time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Settings: Settings{"KAFKA_UNKNOWN_TOPIC_WAIT": "0s"}, Steps: []Step{
		{At: 0, Do: RequestError{Key: kmsg.CreateTopics, Err: kerr.TopicAuthorizationFailed, Count: 3, For: 5 * time.Second}},
		{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
	}})
	if !strings.Contains(r.Log, "TOPIC_AUTHORIZATION_FAILED") {
		t.Errorf("the creation was not refused\n%s", r.Log)
	}
}

// A locked row stays pending after it has got its dead letter, and with RELAY_POISON_SCOPE=row nothing blocks it. If a
// later relay can publish the row, the retry of its dead letter must not publish it again.
func TestPolledRowCompletesItsDeadLetter(t *testing.T) { // seed 502512 of TestSmallScenarios
	const s = time.Second
	setup := withStateTable(relay.Polling)
	setup.Exact = true
	setup.DeadLetters = true
	setup.Extended = true
	setup.Delay = time.Millisecond
	setup.Review = 30 * s
	r := mustPass(t, Plan{Setup: setup, Settings: Settings{"RELAY_POISON_SCOPE": "row"}, Steps: []Step{
		{At: s, Do: Reconfigure{Set: Settings{allowList: "own.*"}, For: 12 * s, Kill: true}},
		{At: 3 * s, Do: LockedWrite{Write: Write{Seed: 1, Rows: 2, Keys: 1, Only: 1}, For: 15 * s}},
	}})
	if !strings.Contains(r.Log, "row dead-lettered") {
		t.Errorf("no row has got a dead letter\n%s", r.Log)
	}
}

// A failover undoes the end of a handover, so its repetition copies a row that the stream has published. The checkpoint record
// then lists that row twice. If the copy is interrupted, the next session must still know that it was copied.
func TestExactlyOnceWithKeepRemembersAStreamedRowThatItHasCopied(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.WAL)
	setup.After = checkpoint.Keep
	setup.Exact = true
	setup.Slot = true
	setup.MarksByHand = true
	setup.Delay = 2 * time.Millisecond
	row := func(seed uint64) Write { return Write{Seed: seed, Rows: 1, Keys: 1, Only: 1} }
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{At: 2 * s, Do: DropSlot{}},
		{At: 2 * s, Do: row(1)},
		{At: 2 * s, Do: Chain{
			{On: InPhase("copying"), Do: row(2)},
			{On: Acked{Seed: 2, Row: 0}, Do: LockedWrite{Write: row(3), For: 10 * s}}, // after the handover's snapshot
			{On: Acked{Seed: 3, Row: 0}, Do: promoteAfter{write: row(3)}},
			{On: Acked{Seed: 3, Row: 0}, Do: Kill{Relay: 0}},
		}},
	}})
	if n := strings.Count(r.Log, "handover complete"); n != 2 || r.Duplicates == 0 {
		t.Errorf("%d handovers and %d duplicates, want the failover to undo a handover\n%s", n, r.Duplicates, r.Log)
	}
}
