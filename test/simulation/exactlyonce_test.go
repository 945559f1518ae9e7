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
	warm := Step{time.Second, Write{Seed: 1, Rows: 200, Keys: 5}}
	large := Write{Seed: 2, Rows: 3000, Keys: 5, Size: 500, Others: 40} // spans several Kafka transactions
	swept := exact(withStateTable(relay.WAL))
	swept.Slot = true
	swept.Sweep = time.Second
	few := func(at time.Duration) Step { return Step{at, Write{Seed: uint64(at), Rows: 3, Keys: 3}} }
	deadLettering := func(s Setup) Setup { s.DeadLetters = true; return exact(s) }
	poison := func(at time.Duration, what Poison) Step {
		return Step{at, Write{Seed: uint64(at), Rows: 5, Keys: 2, Poison: what}}
	}
	among := []Step{few(3990 * time.Millisecond), poison(4*time.Second, Unroutable), few(4050 * time.Millisecond), few(4200 * time.Millisecond)}
	retried := []Step{
		{2 * time.Second, Write{Seed: 3, Rows: 5, Keys: 1, Poison: Unroutable}}, {3 * time.Second, Write{Seed: 4, Rows: 5, Keys: 1}},
		{4 * time.Second, review{}}, few(4050 * time.Millisecond), few(4200 * time.Millisecond),
	}
	crashes := []Action{Kill{0, time.Second}, Terminate{Replication: true}, Terminate{Replication: false}, Outage{-1, 3 * time.Second}}
	for _, c := range []struct {
		name  string
		setup Setup
		steps []Step
		do    []Action // faults; one per run, at offsets 13 ms apart after from
		from  time.Duration
	}{
		{"a large transaction is published in part", exact(plain(checkpoint.Mark)), []Step{{4 * time.Second, large}},
			[]Action{Kill{0, time.Second}, Terminate{Replication: true}, Outage{-1, 3 * time.Second}}, 4 * time.Second},
		{"rows are locked, and cannot be marked", exact(withStateTable(relay.Polling)),
			[]Step{few(3900 * time.Millisecond), {3950 * time.Millisecond, LockRows{3, 6 * time.Second}}, few(4 * time.Second)},
			[]Action{Kill{0, time.Second}}, 4 * time.Second},
		{"the slot is dropped", exact(withStateTable(relay.Auto)), []Step{few(4 * time.Second), {4050 * time.Millisecond, DropSlot{}}, few(4100 * time.Millisecond)},
			[]Action{Kill{0, time.Second}}, 4 * time.Second},
		{"rows are published from the table, and the slot reverts to its saved LSN", swept,
			[]Step{few(3 * time.Second), {3900 * time.Millisecond, Unpublish{300 * time.Millisecond}}, few(4 * time.Second)},
			[]Action{Crash{time.Second, 0}}, 8800 * time.Millisecond},
		{"the response to a commit is lost", exact(plain(checkpoint.Delete)), []Step{few(4 * time.Second), few(4100 * time.Millisecond)},
			[]Action{RequestError{kmsg.EndTxn, kerr.UnknownServerError, 1, time.Second},
				RequestError{kmsg.EndTxn, kerr.ProducerFenced, 1, time.Second}}, 4 * time.Second},
		{"a row is dead-lettered", deadLettering(plain(checkpoint.Mark)), among, crashes, 4 * time.Second},
		{"a row is dead-lettered, and settled rows are deleted", deadLettering(plain(checkpoint.Delete)), among, crashes[:1], 4 * time.Second},
		{"a row is dead-lettered in polling mode", deadLettering(withStateTable(relay.Polling)), among, crashes, 4 * time.Second},
		{"rows are dead-lettered while they are locked", deadLettering(withStateTable(relay.Auto)),
			append([]Step{{4 * time.Second, LockRows{5, 400 * time.Millisecond}}}, among...), []Action{DropSlot{}, crashes[0]}, 4 * time.Second},
		{"a broker rejects a row", deadLettering(plain(checkpoint.Mark)),
			[]Step{poison(4*time.Second, Refused), few(4050 * time.Millisecond), few(4200 * time.Millisecond)}, crashes[:1], 4 * time.Second},
		{"rows that were dead-lettered are published", deadLettering(plain(checkpoint.Mark)), retried, crashes, 5300 * time.Millisecond},
		{"rows that were dead-lettered are published in polling mode", deadLettering(withStateTable(relay.Polling)), retried, crashes, 4400 * time.Millisecond},
		{"dead letters are published while their rows are locked", deadLettering(withStateTable(relay.Polling)),
			append([]Step{{3001 * time.Millisecond, LockRows{5, 6 * time.Second}}}, retried...), crashes[:1], 4400 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.setup.Delay = 5 * time.Millisecond
			for _, do := range c.do {
				for at := c.from; at < c.from+500*time.Millisecond; at += 13 * time.Millisecond {
					p := Plan{Seed: uint64(at), Setup: c.setup, Steps: append([]Step{warm}, c.steps...)}
					p.Steps = sorted(append(p.Steps, Step{at, do}, few(c.from+time.Second)))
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
		{time.Second, Write{Seed: 1, Rows: 10, Keys: 5}},
		{3 * time.Second, LockState{6 * time.Second}},
		{4 * time.Second, Kill{0, time.Second}},
		{10 * time.Second, Write{Seed: 2, Rows: windowRows + 100, Keys: 5}},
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
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
			{3 * time.Second, Write{Seed: 2, Rows: 10, Keys: 1, Only: 1, Poison: Refused}},
			{3 * time.Second, Write{Seed: 3, Rows: 1, Keys: 1, Only: 1, Poison: TooLarge, Delete: true}},
		}})
	}
}

// An operator skips a deleted row by advancing the slot. The relay must not halt with that advice while
// earlier events wait for their partition.
func TestHaltsOnlyAfterEarlierEventsAreAcknowledged(t *testing.T) {
	r := mustPass(t, Plan{Setup: plain(checkpoint.Delete), Steps: []Step{
		{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{2 * time.Second, OfflinePartition{busyTopic, time.Minute}},
		{3 * time.Second, Write{Seed: 2, Rows: 30, Keys: 9, Only: 1, Delete: true}},
		{4 * time.Second, Write{Seed: 3, Rows: 1, Keys: 1, Only: 1, Poison: Huge, Delete: true}},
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
		{0, RequestError{Key: kmsg.CreateTopics, Err: kerr.TopicAuthorizationFailed, Count: 3, For: 5 * time.Second}},
		{time.Second, Write{Seed: 1, Rows: 1, Keys: 1}},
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
		{s, Reconfigure{Set: Settings{allowList: "own.*"}, For: 12 * s, Kill: true}},
		{3 * s, LockedWrite{Write{Seed: 1, Rows: 2, Keys: 1, Only: 1}, 15 * s}},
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
		{2 * s, DropSlot{}},
		{2 * s, row(1)},
		{2 * s, Chain{
			{InPhase("copying"), 0, row(2)},
			{Acked{2, 0}, 0, LockedWrite{row(3), 10 * s}}, // after the handover's snapshot
			{Acked{3, 0}, 0, promoteAfter{row(3)}},
			{Acked{3, 0}, 0, Kill{0, 0}},
		}},
	}})
	if n := strings.Count(r.Log, "handover complete"); n != 2 || r.Duplicates == 0 {
		t.Errorf("%d handovers and %d duplicates, want the failover to undo a handover\n%s", n, r.Duplicates, r.Log)
	}
}
