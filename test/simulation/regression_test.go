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
		{At: 1700 * time.Millisecond, Do: Write{Seed: 77, Rows: 5, Keys: 2, Poison: Unroutable}},
		{At: 1800 * time.Millisecond, Do: Write{Seed: 9, Rows: 5, Keys: 3}},
		{At: 1970 * time.Millisecond, Do: review{}},
		{At: 1999 * time.Millisecond, Do: Write{Seed: 1, Rows: 6, Keys: 3}},
		{At: 2 * time.Second, Do: Housekeeping{}},
		{At: 3482 * time.Millisecond, Do: Restore{Age: time.Second}},
		{At: 4982 * time.Millisecond, Do: Write{Seed: 6, Rows: 3, Keys: 3}},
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
		{At: 1999 * time.Millisecond, Do: Write{Seed: 1, Rows: 6, Keys: 1}},
		{At: 2 * time.Second, Do: Housekeeping{}}, // a backup is taken now
		{At: 3 * time.Second, Do: Kill{Relay: 0, Down: 2 * time.Second}},
		{At: 3500 * time.Millisecond, Do: Restore{Age: time.Second}},
	}

	deadLetters := plain(checkpoint.Mark)
	deadLetters.DeadLetters = true
	deadLetters.Delay = 5 * time.Millisecond
	narrow := withStateTable(relay.Polling)
	narrow.Exact = true
	narrow.Delay = 30 * time.Millisecond
	narrow.Buffer = 4 << 10
	remote := deadLetters
	remote.Delay = 30 * time.Millisecond
	remote.Buffer = 4 << 10
	blocking := plain(checkpoint.Delete)
	blocking.DeadLetters = true
	unrouted := withStateTable(relay.Polling)
	unrouted.DeadLetters = true
	unrouted.BatchRows = 7
	for name, p := range map[string]Plan{
		"a row has no topic, and another row of its key waits for an unavailable topic": {Setup: unrouted, Steps: []Step{
			{At: 0, Do: CloseTopic{Topic: "app.order.changed", For: 40 * time.Second}},
			{At: time.Second, Do: Write{Seed: 0x7a4ff20001, Rows: 18, Size: 37, Keys: 1, Poison: Unreadable}},
		}},
		"a producer's epoch is refused while most topics are new to it": {Setup: fenced, Steps: []Step{
			{At: 2 * time.Second, Do: ProduceError{Err: kerr.InvalidProducerEpoch, Count: 4, For: 6 * time.Second}},
			{At: 2500 * time.Millisecond, Do: Write{Seed: 1, Rows: 150, Keys: 9, Size: 1200}},
		}},
		"a producer id is refused once": {Setup: plain(checkpoint.Mark), Steps: []Step{
			{At: time.Second, Do: RequestError{Key: kmsg.InitProducerID, Err: kerr.UnknownServerError, Count: 3, For: 2 * time.Second}},
			{At: time.Second + 100*time.Millisecond, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
		}},
		"an event is discarded, and read again before its LSN is confirmed": {Setup: plain(checkpoint.Delete), Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 4, Keys: 4, Poison: Unreadable}},
			{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1, Poison: Refused}},
		}},
		"a row takes longer to arrive than wal_sender_timeout": {Setup: slow, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Huge}},
		}},
		"a standby is promoted that has an insert but lacks its published_at update": {Setup: plain(checkpoint.Mark), Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1}},
			{At: 4 * time.Second, Do: Promote{Txns: 1}},
		}},
		"a standby is promoted that has an insert but lacks its delete": {Setup: plain(checkpoint.Delete), Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 2, Keys: 1}},
			{At: 4 * time.Second, Do: Promote{Txns: 1}},
		}},
		"a standby is promoted that has a row but lacks its dead letter": {Setup: withDeadLetters, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable}},
			{At: 1010 * time.Millisecond, Do: Write{Seed: 2, Rows: 3, Keys: 9}},
			{At: 2 * time.Second, Do: Write{Seed: 3, Rows: 3, Keys: 9}}, // moves the checkpoint past the dead letter
			{At: 3 * time.Second, Do: Kill{Relay: 0, Down: 2 * time.Second}},
			{At: 4 * time.Second, Do: Promote{Txns: 5}},
		}},
		"a standby is promoted that lacks the dead letter of a row that its application has deleted": {Setup: deadLetters, Steps: []Step{
			{At: 2100 * time.Millisecond, Do: Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable, Delete: true}},
			{At: 2105 * time.Millisecond, Do: Write{Seed: 2, Rows: 1, Keys: 9}},
			{At: 2300 * time.Millisecond, Do: Promote{Txns: 1}},
		}},
		"a standby is promoted seconds after a deleted row was dead-lettered": {Setup: deadLetters, Steps: []Step{
			{At: 2100 * time.Millisecond, Do: Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable, Delete: true}},
			{At: 2105 * time.Millisecond, Do: Write{Seed: 2, Rows: 1, Keys: 9}},
			{At: 4 * time.Second, Do: Promote{Txns: 1}},
		}},
		"a distant broker rejects one of thousands of events, which aborts their transaction": {Setup: distant, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 200, Keys: 5}}, // caches the metadata of all topics
			{At: 5 * time.Second, Do: Write{Seed: 2, Rows: 15_000, Keys: 50, Poison: Refused}},
		}},
		"a backup is restored that lacks published_at updates, and another relay takes over": {Setup: exact(checkpoint.Mark), Steps: unsettled},
		"a backup is restored that lacks deletes, and another relay takes over":              {Setup: exact(checkpoint.Delete), Steps: unsettled},
		"a backup is restored that lacks published events, and other transactions reuse their LSNs": {Setup: exact(checkpoint.Mark), Steps: []Step{
			{At: 5675 * time.Millisecond, Do: Write{Seed: 1, Rows: 5, Keys: 3}},
			{At: 6524 * time.Millisecond, Do: Restore{Age: 4 * time.Second, Down: 2 * time.Second}},
			{At: 7103 * time.Millisecond, Do: Write{Seed: 2, Rows: 1, Keys: 3, Delete: true}},
			{At: 7105 * time.Millisecond, Do: Write{Seed: 3, Rows: 2, Keys: 3, Size: 1300}},
		}},
		"a backup is restored that has the last row which proves a checkpoint, and other transactions come before that checkpoint": {Setup: exact(checkpoint.Keep),
			Steps: []Step{
				{At: time.Second, Do: Write{Seed: 1, Rows: 3, Keys: 3}},
				{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 3}},
				{At: 6 * time.Second, Do: Write{Seed: 4, Rows: 9, Keys: 3, Size: 1300}},
				{At: 7200 * time.Millisecond, Do: Terminate{Replication: true}},
				{At: 7400 * time.Millisecond, Do: Write{Seed: 5, Rows: 1, Keys: 3}},
				{At: 7600 * time.Millisecond, Do: Restore{Age: 2 * time.Second, Down: 1300 * time.Millisecond}},
				{At: 8 * time.Second, Do: Write{Seed: 6, Rows: 3, Keys: 3}},
				{At: 8 * time.Second, Do: Write{Seed: 7, Rows: 50, Keys: 3, Size: 1300}}, // the WAL passes the old checkpoint before the relay reconnects
			}},
		"a session begins after the checkpoint on Kafka, rewrites it when its own rows are settled, and PostgreSQL crashes": {Setup: exact(checkpoint.Mark),
			Steps: []Step{
				{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
				{At: 10 * time.Second, Do: ProduceError{Err: kerr.InvalidRecord, For: 1500 * time.Millisecond}},
				{At: 11 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1}},
				{At: 13700 * time.Millisecond, Do: Crash{Down: 1500 * time.Millisecond, Recovery: 600 * time.Millisecond}},
			}},
		"a backup is restored that lacks rows which were published after one that is dead-lettered": {Setup: withDeadLetters, Steps: []Step{
			{At: 1500 * time.Millisecond, Do: Write{Seed: 5, Rows: 3, Keys: 3}},
			{At: 1999 * time.Millisecond, Do: Write{Seed: 77, Rows: 5, Keys: 2, Poison: Unroutable}},
			{At: 2055 * time.Millisecond, Do: Restore{Age: time.Second}}, // before the dead letter is written
		}},
		"a broker rejects a redelivered event whose row was deleted": {Setup: blocking, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{At: 2 * time.Second, Do: Write{Seed: 10, Rows: 4, Keys: 2, How: Hidden}}, // one row is blocked, but cannot be dead-lettered until it is visible
			{At: 2500 * time.Millisecond, Do: Write{Seed: 3, Rows: 9, Keys: 2}},
			{At: 3 * time.Second, Do: ProduceError{Err: kerr.InvalidTopicException, For: 2500 * time.Millisecond}},
			{At: 3100 * time.Millisecond, Do: Write{Seed: 4, Rows: 9, Keys: 9}},
		}},
		"rows blocked by a dead letter are deleted": {Setup: blocking, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 4, Keys: 1, Delete: true}},
			{At: 3 * time.Second, Do: Write{Seed: 3, Rows: 4, Keys: 1}},
		}},
		"a backup is restored that lacks the update of a locked row that a new session settled": {Setup: kept, Steps: []Step{
			{At: 1700 * time.Millisecond, Do: Write{Seed: 77, Rows: 5, Keys: 2, Poison: Unroutable}},
			{At: 1800 * time.Millisecond, Do: Write{Seed: 9, Rows: 5, Keys: 3}},
			{At: 1801 * time.Millisecond, Do: LockRows{Rows: 4, For: 700 * time.Millisecond}},
			{At: 1970 * time.Millisecond, Do: review{}}, // the next session publishes from the table first
			{At: 1999 * time.Millisecond, Do: Write{Seed: 1, Rows: 6, Keys: 3}},
			{At: 2 * time.Second, Do: Housekeeping{}},
			{At: 3482 * time.Millisecond, Do: Restore{Age: time.Second}},
			{At: 4982 * time.Millisecond, Do: Write{Seed: 6, Rows: 3, Keys: 3}},
		}},
		"a restore loses the updates that a session made at its start":  {Setup: nearby, Steps: retried},
		"a restore loses the deletes that a session found at its start": {Setup: deleting, Steps: retried},
		"two standbys are promoted while no relay runs, the second from before the first": {Setup: exact(checkpoint.Mark), Steps: []Step{
			{At: 1500 * time.Millisecond, Do: Write{Seed: 5, Rows: 3, Keys: 3}},
			{At: 2 * time.Second, Do: Write{Seed: 1, Rows: 6, Keys: 3}},
			{At: 4 * time.Second, Do: Kill{Relay: 0, Down: 3 * time.Second}},
			{At: 4100 * time.Millisecond, Do: Promote{Txns: 2}},
			{At: 5 * time.Second, Do: Promote{Txns: 2}},
			{At: 6 * time.Second, Do: Write{Seed: 6, Rows: 1, Keys: 3}}, // reuses LSNs of the old server
		}},
		"the advisory lock is lost while copied rows are in flight": {Setup: returning, Steps: []Step{
			{At: 2500 * time.Millisecond, Do: Write{Seed: 1, Rows: 25, Keys: 5}},
			{At: 6014 * time.Millisecond, Do: Outage{Broker: -1, For: 5342 * time.Millisecond}},
			{At: 6811 * time.Millisecond, Do: DropSlot{}},
		}},
		"an unavailable topic accepts records again, and rejects a batch for one of them": {Setup: copied, Steps: []Step{
			{At: 500 * time.Millisecond, Do: ProduceError{Err: kerr.TopicAuthorizationFailed, For: 4 * time.Second}},
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{At: 5 * time.Second, Do: Write{Seed: 2, Rows: 2, Keys: 2, Poison: Refused}},
		}},
		"a response from PostgreSQL arrives after a takeover": {Setup: pair, Steps: []Step{
			{At: 4100 * time.Millisecond, Do: LockTable{For: 1500 * time.Millisecond}},
			{At: 4200 * time.Millisecond, Do: Write{Seed: 1, Rows: 5, Keys: 1}},
			{At: 5 * time.Second, Do: StallPostgres{Relay: 0, For: 28 * time.Second}}, // the poll's result arrives after the advisory lock is lost
		}},
		"an event is rejected while an oversized row is being skipped": {Setup: near, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
			{At: 3*time.Second - time.Millisecond, Do: ProduceError{Err: kerr.InvalidRecord, Count: 1, For: time.Second}},
			{At: 3 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1}},
			{At: 3*time.Second + time.Millisecond, Do: Write{Seed: 3, Rows: 1, Keys: 1, Poison: Huge}},
		}},
		"SIGTERM arrives while an oversized row is being skipped": {Setup: near, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Huge}},
			{At: time.Second + 100*time.Millisecond, Do: Term{Relay: 0, Timeout: time.Minute, Down: time.Second}},
		}},
		"a standby is promoted without a dead letter, and the broker rejects a batch again": {Setup: blocking, Steps: []Step{
			{At: 2215 * time.Millisecond, Do: Write{Seed: 32485015553, Rows: 17, Keys: 5, Poison: Refused}},
			{At: 4668 * time.Millisecond, Do: Promote{Txns: 2, Down: 1500 * time.Millisecond}},
		}},
		"a standby is promoted without a dead letter that the checkpoint record refers to": {Setup: deletingWithDeadLetters, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 5, Keys: 1, Poison: Unroutable}},
			{At: 1010 * time.Millisecond, Do: Write{Seed: 2, Rows: 30, Keys: 9}},
			{At: 2 * time.Second, Do: Write{Seed: 3, Rows: 3, Keys: 9}}, // moves the checkpoint past the dead letter
			{At: 2250 * time.Millisecond, Do: Housekeeping{}},
			{At: 2300 * time.Millisecond, Do: Promote{Txns: 5}},
			{At: 3500 * time.Millisecond, Do: Write{Seed: 4, Rows: 3, Keys: 9}},
			{At: 3550 * time.Millisecond, Do: Terminate{Replication: true}}, // the next session reads the checkpoint from Kafka
		}},
		"a backup is restored that lacks a dead letter, and the checkpoint record is past its WAL": {Setup: withDeadLetters, Steps: []Step{
			{At: 2 * time.Second, Do: Housekeeping{}}, // a backup is taken now
			{At: 2200 * time.Millisecond, Do: Write{Seed: 2, Rows: 5, Keys: 1, Poison: Unroutable}},
			{At: 2500 * time.Millisecond, Do: Write{Seed: 3, Rows: 500, Keys: 9}},
			{At: 3500 * time.Millisecond, Do: Restore{Age: time.Second}},
			{At: 5 * time.Second, Do: Write{Seed: 4, Rows: 3, Keys: 9}},
			{At: 5050 * time.Millisecond, Do: Terminate{Replication: true}},
		}},
		"a slot is dropped while its relay waits for Kafka, and another relay takes over": {Setup: hasty, Steps: []Step{
			{At: 9 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 1}},
			{At: 9791 * time.Millisecond, Do: Outage{Broker: -1, For: 8880 * time.Millisecond}},
			{At: 16780 * time.Millisecond, Do: Write{Seed: 1, Rows: 50, Keys: 1}},
			{At: 17760 * time.Millisecond, Do: DropSlot{}},
		}},
		"reading dead letters outlasts the lease": {Setup: remote, Steps: []Step{
			{At: time.Second, Do: CloseTopic{Topic: "app.user.changed", For: 90 * time.Second}},
			{At: 1100 * time.Millisecond, Do: Write{Seed: 1, Rows: 500, Keys: 5, Size: 12 << 10}},
		}},
		"producing a batch outlasts the transaction timeout": {Setup: narrow, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 505, Keys: 9, Size: 12 << 10}},
		}},
		"a relay is stopped while it switches to polling": {Setup: far, Steps: []Step{
			{At: 4 * time.Second, Do: Write{Seed: 1, Rows: 5, Keys: 1}},
			{At: 5150 * time.Millisecond, Do: WALBurst{}}, // the scenario ends while the relay drops its slot
		}},
		"Kafka refuses the relay while events wait for their topic": {Setup: plain(checkpoint.Mark), Steps: []Step{
			{At: 0, Do: CloseTopic{Topic: "own.a", Exists: true, For: 50 * time.Second, Others: true}},
			{At: time.Second, Do: Write{Seed: 1, Rows: 50, Keys: 5}},
			{
				At: 5 * time.Second,
				Do: ProduceError{Err: kerr.ClusterAuthorizationFailed, Count: 1, For: time.Second},
			}, // the relay must exit without waiting for the topic
			{At: 5 * time.Second, Do: Write{Seed: 2, Rows: 50, Keys: 5}},
		}},
		"a takeover happens while the former leader waits for topic metadata": {Setup: standby, Expect: []Exception{Unfenced}, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
			{At: 3 * time.Second, Do: StallKafka{For: 20 * time.Second}},
			{At: 3100 * time.Millisecond, Do: Write{Seed: 2, Rows: 5000, Keys: 5}},
			{At: 3200 * time.Millisecond, Do: Kill{Relay: 1, Down: 500 * time.Millisecond}}, // the restarted standby's connections are not stalled
			{At: 5 * time.Second, Do: Terminate{Replication: true}},
			{At: 10 * time.Second, Do: Write{Seed: 3, Rows: 50, Keys: 5}},
		}},
		"Kafka responds to the former leader just after a takeover": {Setup: standby, Expect: []Exception{Unfenced}, Steps: []Step{
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
			{At: 3 * time.Second, Do: StallKafka{For: 1800 * time.Millisecond}},
			{At: 3100 * time.Millisecond, Do: Write{Seed: 2, Rows: 20_000, Keys: 5}},
			{At: 3200 * time.Millisecond, Do: Kill{Relay: 1, Down: 500 * time.Millisecond}},
			{At: 4 * time.Second, Do: Terminate{Replication: true}}, // before the leader next checks its slot
			{At: 12 * time.Second, Do: Write{Seed: 3, Rows: 50, Keys: 5}},
		}},
		"a transaction commits before a slot begins and is visible long after": {Setup: withStateTable(relay.Auto), Steps: []Step{
			{At: 0, Do: Write{Seed: 1, Rows: 2, Keys: 1, How: Slow}},
			{At: holdFor - time.Millisecond, Do: Write{Seed: 2, Rows: 1, Keys: 1, How: Hidden}},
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
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{At: 2 * time.Second, Do: Write{Seed: 10, Rows: 4, Keys: 2, How: Hidden}}, // one row is blocked, but cannot be dead-lettered until it is visible
			{At: 2500 * time.Millisecond, Do: Write{Seed: 3, Rows: 9, Keys: 2}},
			{At: 3 * time.Second, Do: Terminate{Replication: true}},
			{At: 3100 * time.Millisecond, Do: SlowKafka{Delay: 200 * time.Millisecond, For: 500 * time.Millisecond}},
			{At: 3150 * time.Millisecond, Do: Write{Seed: 4, Rows: 9, Keys: 2}},
			{At: 3200 * time.Millisecond, Do: Terminate{Replication: true}}, // Kafka answers when the session is over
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
		{At: time.Second, Do: CloseTopic{Topic: "app.user.changed", For: 90 * time.Second}},
		{At: 1100 * time.Millisecond, Do: Write{Seed: 1, Rows: 12_000, Keys: 5}},
		{At: 1200 * time.Millisecond, Do: Write{Seed: 2, Rows: 50, Keys: 5, Poison: Refused}},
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
