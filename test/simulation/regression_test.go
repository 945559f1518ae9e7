package simulation

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// plain returns a minimal wal-mode setup without latency or walrelay_state.
func plain(after checkpoint.AfterPublish) Setup {
	return Setup{After: after, Major: 17, Brokers: 1, Partitions: 1, Relays: 1, MaxMessage: 16 << 10, Status: time.Second, Buffer: 256 << 10}
}

// withStateTable extends plain with walrelay_state and polling settings.
func withStateTable(mode relay.Mode) Setup {
	s := plain(checkpoint.Mark)
	s.Table = Table{Mode: mode, State: true, Early: true, Retry: time.Second, BatchRows: 2000, BatchBytes: 4 << 20}
	return s
}

// Each plan is a shrunk seed that once violated a guarantee.
func TestRegressions(t *testing.T) {
	slow := plain(checkpoint.Mark)
	slow.MaxMessage = 1_000_012
	slow.Delay = 30 * time.Millisecond
	slow.Buffer = 4 << 10
	hasty := withStateTable(relay.Auto)
	hasty.Relays = 2
	hasty.Brokers = 3
	hasty.BatchRows = 7
	standby := plain(checkpoint.Mark)
	standby.Relays = 2
	near := plain(checkpoint.Mark)
	near.Delay = 5 * time.Millisecond
	near.Buffer = 4 << 10
	far := withStateTable(relay.Auto)
	far.Delay = 30 * time.Millisecond
	far.Slot = true
	withDeadLetters := plain(checkpoint.Mark)
	withDeadLetters.Exact = true
	withDeadLetters.DeadLetters = true
	deletingWithDeadLetters := withDeadLetters
	deletingWithDeadLetters.After = checkpoint.Delete
	fenced := plain(checkpoint.Keep)
	fenced.Exact = true
	fenced.Brokers = 2
	fenced.Delay = time.Millisecond
	fenced.Buffer = 4 << 10
	distant := withDeadLetters
	distant.Delay = 30 * time.Millisecond
	kept := withStateTable(relay.WAL)
	kept.Exact = true
	kept.DeadLetters = true
	nearby := kept
	nearby.Delay = time.Millisecond
	deleting := nearby
	deleting.After = checkpoint.Delete
	retried := []Step{
		{1700 * time.Millisecond, Write{Seed: 77, Rows: 5, Keys: 2, Poison: Unroutable}},
		{1800 * time.Millisecond, Write{Seed: 9, Rows: 5, Keys: 3}},
		{1970 * time.Millisecond, review{}},
		{1999 * time.Millisecond, Write{Seed: 1, Rows: 6, Keys: 3}},
		{2 * time.Second, Housekeeping{}},
		{3482 * time.Millisecond, Restore{time.Second, 0}},
		{4982 * time.Millisecond, Write{Seed: 6, Rows: 3, Keys: 3}},
	}
	copied := plain(checkpoint.Mark)
	copied.DeadLetters = true
	copied.Copies = true
	pair := withStateTable(relay.Polling)
	pair.Relays = 2
	returning := withStateTable(relay.Auto)
	returning.Exact = true
	returning.Early = false
	returning.Delay = 30 * time.Millisecond
	exact := func(after checkpoint.AfterPublish) Setup { s := plain(after); s.Exact = true; return s }
	unsettled := []Step{
		{1999 * time.Millisecond, Write{Seed: 1, Rows: 6, Keys: 1}},
		{2 * time.Second, Housekeeping{}}, // a backup is taken now
		{3 * time.Second, Kill{0, 2 * time.Second}},
		{3500 * time.Millisecond, Restore{time.Second, 0}},
	}
	letters := plain(checkpoint.Mark)
	letters.DeadLetters = true
	letters.Delay = 5 * time.Millisecond
	narrow := withStateTable(relay.Polling)
	narrow.Exact = true
	narrow.Delay = 30 * time.Millisecond
	narrow.Buffer = 4 << 10
	remote := letters
	remote.Delay = 30 * time.Millisecond
	remote.Buffer = 4 << 10
	blocking := plain(checkpoint.Delete)
	blocking.DeadLetters = true
	unrouted := withStateTable(relay.Polling)
	unrouted.DeadLetters = true
	unrouted.BatchRows = 7
	for name, p := range map[string]Plan{
		"a row has no topic, and another row of its key waits for an unavailable topic": {Setup: unrouted, Steps: []Step{
			{0, CloseTopic{"app.order.changed", false, 40 * time.Second, false}},
			{time.Second, Write{Seed: 0x7a4ff20001, Rows: 18, Size: 37, Keys: 1, Poison: Unreadable}},
		}},
		"a producer's epoch is refused while most topics are new to it": {Setup: fenced, Steps: []Step{
			{2 * time.Second, ProduceError{kerr.InvalidProducerEpoch, 4, 6 * time.Second}},
			{2500 * time.Millisecond, Write{Seed: 1, Rows: 150, Keys: 9, Size: 1200}},
		}},
		"a producer id is refused once": {Setup: plain(checkpoint.Mark), Steps: []Step{
			{time.Second, RequestError{kmsg.InitProducerID, kerr.UnknownServerError, 3, 2 * time.Second}},
			{time.Second + 100*time.Millisecond, Write{Seed: 1, Rows: 1, Keys: 1}},
		}},
		"an event is discarded, and read again before its LSN is confirmed": {Setup: plain(checkpoint.Delete), Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 4, Keys: 4, Poison: Unreadable}},
			{2 * time.Second, Write{Seed: 2, Rows: 1, Keys: 1, Poison: Refused}},
		}},
		"a row takes longer to arrive than wal_sender_timeout": {Setup: slow, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Poison: Huge}},
		}},
		"a standby is promoted that has an insert but lacks its published_at update": {Setup: plain(checkpoint.Mark), Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 2, Keys: 1}},
			{4 * time.Second, Promote{Txns: 1}},
		}},
		"a standby is promoted that has an insert but lacks its delete": {Setup: plain(checkpoint.Delete), Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 2, Keys: 1}},
			{4 * time.Second, Promote{Txns: 1}},
		}},
		"a standby is promoted that has a row but lacks its dead letter": {Setup: withDeadLetters, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable}},
			{1010 * time.Millisecond, Write{Seed: 2, Rows: 3, Keys: 9}},
			{2 * time.Second, Write{Seed: 3, Rows: 3, Keys: 9}}, // moves the checkpoint past the dead letter
			{3 * time.Second, Kill{0, 2 * time.Second}},
			{4 * time.Second, Promote{Txns: 5}},
		}},
		"a standby is promoted that lacks the dead letter of a row that its application has deleted": {Setup: letters, Steps: []Step{
			{2100 * time.Millisecond, Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable, Delete: true}},
			{2105 * time.Millisecond, Write{Seed: 2, Rows: 1, Keys: 9}},
			{2300 * time.Millisecond, Promote{Txns: 1}},
		}},
		"a standby is promoted seconds after a deleted row was dead-lettered": {Setup: letters, Steps: []Step{
			{2100 * time.Millisecond, Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable, Delete: true}},
			{2105 * time.Millisecond, Write{Seed: 2, Rows: 1, Keys: 9}},
			{4 * time.Second, Promote{Txns: 1}},
		}},
		"a distant broker rejects one of thousands of events, which aborts their transaction": {Setup: distant, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 200, Keys: 5}}, // caches the metadata of all topics
			{5 * time.Second, Write{Seed: 2, Rows: 15_000, Keys: 50, Poison: Refused}},
		}},
		"a backup is restored that lacks published_at updates, and another relay takes over": {Setup: exact(checkpoint.Mark), Steps: unsettled},
		"a backup is restored that lacks deletes, and another relay takes over":              {Setup: exact(checkpoint.Delete), Steps: unsettled},
		"a backup is restored that lacks published events, and other transactions reuse their LSNs": {Setup: exact(checkpoint.Mark), Steps: []Step{
			{5675 * time.Millisecond, Write{Seed: 1, Rows: 5, Keys: 3}},
			{6524 * time.Millisecond, Restore{4 * time.Second, 2 * time.Second}},
			{7103 * time.Millisecond, Write{Seed: 2, Rows: 1, Keys: 3, Delete: true}},
			{7105 * time.Millisecond, Write{Seed: 3, Rows: 2, Keys: 3, Size: 1300}},
		}},
		"a backup is restored that has the last row which proves a checkpoint, and other transactions come before that checkpoint": {Setup: exact(checkpoint.Keep),
			Steps: []Step{
				{time.Second, Write{Seed: 1, Rows: 3, Keys: 3}},
				{3 * time.Second, Write{Seed: 2, Rows: 3, Keys: 3}},
				{6 * time.Second, Write{Seed: 4, Rows: 9, Keys: 3, Size: 1300}},
				{7200 * time.Millisecond, Terminate{Replication: true}},
				{7400 * time.Millisecond, Write{Seed: 5, Rows: 1, Keys: 3}},
				{7600 * time.Millisecond, Restore{2 * time.Second, 1300 * time.Millisecond}},
				{8 * time.Second, Write{Seed: 6, Rows: 3, Keys: 3}},
				{8 * time.Second, Write{Seed: 7, Rows: 50, Keys: 3, Size: 1300}}, // the WAL passes the old checkpoint before the relay reconnects
			}},
		"a session begins after the checkpoint on Kafka, rewrites it when its own rows are settled, and PostgreSQL crashes": {Setup: exact(checkpoint.Mark),
			Steps: []Step{
				{2 * time.Second, Write{Seed: 1, Rows: 1, Keys: 1}},
				{10 * time.Second, ProduceError{kerr.InvalidRecord, 0, 1500 * time.Millisecond}},
				{11 * time.Second, Write{Seed: 2, Rows: 1, Keys: 1}},
				{13700 * time.Millisecond, Crash{1500 * time.Millisecond, 600 * time.Millisecond}},
			}},
		"a backup is restored that lacks rows which were published after one that is dead-lettered": {Setup: withDeadLetters, Steps: []Step{
			{1500 * time.Millisecond, Write{Seed: 5, Rows: 3, Keys: 3}},
			{1999 * time.Millisecond, Write{Seed: 77, Rows: 5, Keys: 2, Poison: Unroutable}},
			{2055 * time.Millisecond, Restore{time.Second, 0}}, // before the dead letter is written
		}},
		"a broker rejects a redelivered event whose row was deleted": {Setup: blocking, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{2 * time.Second, Write{Seed: 10, Rows: 4, Keys: 2, How: Hidden}}, // one row is blocked, but cannot be dead-lettered until it is visible
			{2500 * time.Millisecond, Write{Seed: 3, Rows: 9, Keys: 2}},
			{3 * time.Second, ProduceError{kerr.InvalidTopicException, 0, 2500 * time.Millisecond}},
			{3100 * time.Millisecond, Write{Seed: 4, Rows: 9, Keys: 9}},
		}},
		"rows blocked by a dead letter are deleted": {Setup: blocking, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{2 * time.Second, Write{Seed: 2, Rows: 4, Keys: 1, Delete: true}},
			{3 * time.Second, Write{Seed: 3, Rows: 4, Keys: 1}},
		}},
		"a backup is restored that lacks the update of a locked row that a new session settled": {Setup: kept, Steps: []Step{
			{1700 * time.Millisecond, Write{Seed: 77, Rows: 5, Keys: 2, Poison: Unroutable}},
			{1800 * time.Millisecond, Write{Seed: 9, Rows: 5, Keys: 3}},
			{1801 * time.Millisecond, LockRows{4, 700 * time.Millisecond}},
			{1970 * time.Millisecond, review{}}, // the next session publishes from the table first
			{1999 * time.Millisecond, Write{Seed: 1, Rows: 6, Keys: 3}},
			{2 * time.Second, Housekeeping{}},
			{3482 * time.Millisecond, Restore{time.Second, 0}},
			{4982 * time.Millisecond, Write{Seed: 6, Rows: 3, Keys: 3}},
		}},
		"a restore loses the updates that a session made at its start":  {Setup: nearby, Steps: retried},
		"a restore loses the deletes that a session found at its start": {Setup: deleting, Steps: retried},
		"two standbys are promoted while no relay runs, the second from before the first": {Setup: exact(checkpoint.Mark), Steps: []Step{
			{1500 * time.Millisecond, Write{Seed: 5, Rows: 3, Keys: 3}},
			{2 * time.Second, Write{Seed: 1, Rows: 6, Keys: 3}},
			{4 * time.Second, Kill{0, 3 * time.Second}},
			{4100 * time.Millisecond, Promote{Txns: 2}},
			{5 * time.Second, Promote{Txns: 2}},
			{6 * time.Second, Write{Seed: 6, Rows: 1, Keys: 3}}, // reuses LSNs of the old server
		}},
		"the advisory lock is lost while copied rows are in flight": {Setup: returning, Steps: []Step{
			{2500 * time.Millisecond, Write{Seed: 1, Rows: 25, Keys: 5}},
			{6014 * time.Millisecond, Outage{-1, 5342 * time.Millisecond}},
			{6811 * time.Millisecond, DropSlot{}},
		}},
		"an unavailable topic accepts records again, and rejects a batch for one of them": {Setup: copied, Steps: []Step{
			{500 * time.Millisecond, ProduceError{kerr.TopicAuthorizationFailed, 0, 4 * time.Second}},
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{5 * time.Second, Write{Seed: 2, Rows: 2, Keys: 2, Poison: Refused}},
		}},
		"a response from PostgreSQL arrives after a takeover": {Setup: pair, Steps: []Step{
			{4100 * time.Millisecond, LockTable{1500 * time.Millisecond}},
			{4200 * time.Millisecond, Write{Seed: 1, Rows: 5, Keys: 1}},
			{5 * time.Second, StallPostgres{0, 28 * time.Second}}, // the poll's result arrives after the advisory lock is lost
		}},
		"an event is rejected while an oversized row is being skipped": {Setup: near, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1}},
			{3*time.Second - time.Millisecond, ProduceError{kerr.InvalidRecord, 1, time.Second}},
			{3 * time.Second, Write{Seed: 2, Rows: 1, Keys: 1}},
			{3*time.Second + time.Millisecond, Write{Seed: 3, Rows: 1, Keys: 1, Poison: Huge}},
		}},
		"SIGTERM arrives while an oversized row is being skipped": {Setup: near, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Poison: Huge}},
			{time.Second + 100*time.Millisecond, Term{0, time.Minute, time.Second}},
		}},
		"a standby is promoted without a dead letter, and the broker rejects a batch again": {Setup: blocking, Steps: []Step{
			{2215 * time.Millisecond, Write{Seed: 32485015553, Rows: 17, Keys: 5, Poison: Refused}},
			{4668 * time.Millisecond, Promote{Txns: 2, Down: 1500 * time.Millisecond}},
		}},
		"a standby is promoted without a dead letter that the checkpoint record refers to": {Setup: deletingWithDeadLetters, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable}},
			{1010 * time.Millisecond, Write{Seed: 2, Rows: 30, Keys: 9}},
			{2 * time.Second, Write{Seed: 3, Rows: 3, Keys: 9}}, // moves the checkpoint past the dead letter
			{2250 * time.Millisecond, Housekeeping{}},
			{2300 * time.Millisecond, Promote{Txns: 5}},
			{3500 * time.Millisecond, Write{Seed: 4, Rows: 3, Keys: 9}},
			{3550 * time.Millisecond, Terminate{Replication: true}}, // the next session reads the checkpoint from Kafka
		}},
		"a backup is restored that lacks a dead letter, and the checkpoint record is past its WAL": {Setup: withDeadLetters, Steps: []Step{
			{2 * time.Second, Housekeeping{}}, // a backup is taken now
			{2200 * time.Millisecond, Write{Seed: 2, Rows: 5, Keys: 1, Poison: Unroutable}},
			{2500 * time.Millisecond, Write{Seed: 3, Rows: 500, Keys: 9}},
			{3500 * time.Millisecond, Restore{time.Second, 0}},
			{5 * time.Second, Write{Seed: 4, Rows: 3, Keys: 9}},
			{5050 * time.Millisecond, Terminate{Replication: true}},
		}},
		"a slot is dropped while its relay waits for Kafka, and another relay takes over": {Setup: hasty, Steps: []Step{
			{9 * time.Second, Write{Seed: 2, Rows: 3, Keys: 1}},
			{9791 * time.Millisecond, Outage{-1, 8880 * time.Millisecond}},
			{16780 * time.Millisecond, Write{Seed: 1, Rows: 50, Keys: 1}},
			{17760 * time.Millisecond, DropSlot{}},
		}},
		"reading dead letters outlasts the lease": {Setup: remote, Steps: []Step{
			{time.Second, CloseTopic{Topic: "app.user.changed", For: 90 * time.Second}},
			{1100 * time.Millisecond, Write{Seed: 1, Rows: 500, Keys: 5, Size: 12 << 10}},
		}},
		"producing a batch outlasts the transaction timeout": {Setup: narrow, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 505, Keys: 9, Size: 12 << 10}},
		}},
		"a relay is stopped while it switches to polling": {Setup: far, Steps: []Step{
			{4 * time.Second, Write{Seed: 1, Rows: 5, Keys: 1}},
			{5150 * time.Millisecond, WALBurst{0}}, // the scenario ends while the relay drops its slot
		}},
		"Kafka refuses the relay while events wait for their topic": {Setup: plain(checkpoint.Mark), Steps: []Step{
			{0, CloseTopic{Topic: "own.a", Exists: true, For: 50 * time.Second, Others: true}},
			{time.Second, Write{Seed: 1, Rows: 50, Keys: 5}},
			{5 * time.Second, ProduceError{kerr.ClusterAuthorizationFailed, 1, time.Second}}, // the relay must exit without waiting for the topic
			{5 * time.Second, Write{Seed: 2, Rows: 50, Keys: 5}},
		}},
		"a takeover happens while the former leader waits for topic metadata": {Setup: standby, Expect: []Exception{Unfenced}, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1}},
			{3 * time.Second, StallKafka{20 * time.Second}},
			{3100 * time.Millisecond, Write{Seed: 2, Rows: 5000, Keys: 5}},
			{3200 * time.Millisecond, Kill{1, 500 * time.Millisecond}}, // the restarted standby's connections are not stalled
			{5 * time.Second, Terminate{Replication: true}},
			{10 * time.Second, Write{Seed: 3, Rows: 50, Keys: 5}},
		}},
		"Kafka responds to the former leader just after a takeover": {Setup: standby, Expect: []Exception{Unfenced}, Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1}},
			{3 * time.Second, StallKafka{1800 * time.Millisecond}},
			{3100 * time.Millisecond, Write{Seed: 2, Rows: 20_000, Keys: 5}},
			{3200 * time.Millisecond, Kill{1, 500 * time.Millisecond}},
			{4 * time.Second, Terminate{Replication: true}}, // before the leader next checks its slot
			{12 * time.Second, Write{Seed: 3, Rows: 50, Keys: 5}},
		}},
		"a transaction commits before a slot begins and is visible long after": {Setup: withStateTable(relay.Auto), Steps: []Step{
			{0, Write{Seed: 1, Rows: 2, Keys: 1, How: Slow}},
			{holdFor - time.Millisecond, Write{Seed: 2, Rows: 1, Keys: 1, How: Hidden}},
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for range tries {
				if r := run(t, p); len(r.Violations) > 0 {
					t.Fatalf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
				}
			}
		})
	}
}

// A row that waits to be dead-lettered holds back the confirmed LSN, so a reconnect streams the
// rows after it again. They must not be published again.
func TestRowsAfterBlockedRowAreNotDuplicated(t *testing.T) {
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
		p := Plan{Setup: plain(after), Steps: []Step{
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{2 * time.Second, Write{Seed: 10, Rows: 4, Keys: 2, How: Hidden}}, // one row is blocked, but cannot be dead-lettered until it is visible
			{2500 * time.Millisecond, Write{Seed: 3, Rows: 9, Keys: 2}},
			{3 * time.Second, Terminate{Replication: true}},
			{3100 * time.Millisecond, SlowKafka{200 * time.Millisecond, 500 * time.Millisecond}},
			{3150 * time.Millisecond, Write{Seed: 4, Rows: 9, Keys: 2}},
			{3200 * time.Millisecond, Terminate{Replication: true}}, // Kafka answers when the session is over
		}}
		p.Setup.DeadLetters = true
		if r := run(t, p); len(r.Violations) > 0 || r.Duplicates > 0 {
			t.Errorf("%d duplicates; %v\n%s\n%s", r.Duplicates, r.Violations, r.Plan, r.Log)
		}
	}
}

// If the broker rejects one of thousands of retried dead letters, an exactly-once relay must find
// which one within a few Kafka transactions, because it publishes nothing else meanwhile.
func TestOneOfManyDeadLettersIsRejected(t *testing.T) {
	p := Plan{Setup: plain(checkpoint.Mark), Steps: []Step{
		{time.Second, CloseTopic{Topic: "app.user.changed", For: 90 * time.Second}},
		{1100 * time.Millisecond, Write{Seed: 1, Rows: 12_000, Keys: 5}},
		{1200 * time.Millisecond, Write{Seed: 2, Rows: 50, Keys: 5, Poison: Refused}},
	}}
	p.Setup.DeadLetters = true
	p.Setup.Exact = true
	p.Setup.Delay = 30 * time.Millisecond
	r := run(t, p)
	loggedAt := func(what string) (at float64) { // seconds since the scenario started
		before, _, _ := strings.Cut(r.Log, what)
		if n, err := fmt.Sscanf(before[strings.LastIndex(before, "t="):], "t=%fs", &at); n != 1 {
			t.Errorf("no timestamp for log message %s: %v", what, err)
		}
		return at
	}
	if took := loggedAt("dead letters still cannot be published") - loggedAt("kafka rejected a batch"); len(r.Violations) > 0 || took > 200 {
		t.Errorf("it took %.0f s; %v\n%s\n%s", took, r.Violations, r.Plan, r.Log)
	}
}
