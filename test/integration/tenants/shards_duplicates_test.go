package tenants

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/postgres/leader"
	"walrelay/postgres/shard"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// withExistingTopic publishes once, and then forbids relays to create further topics. It returns an
// event for a topic that is missing.
func withExistingTopic(t *testing.T, f *fixture.Fixture, w *oracle.Writer) (waiting oracle.Event) {
	t.Helper()
	g := start(t, f, 1).await(t, "streaming")
	write(t, w)
	f.Settled(t)
	g.stop(t)
	setenv(f, "KAFKA_TOPIC_CREATE=false KAFKA_UNKNOWN_TOPIC_WAIT=1h")
	waiting = fixture.Order("key-0")
	waiting.Topic = f.Service + ".missing"
	return waiting
}

// The old shard has published rows that it could not mark or delete yet. Whether or not it still
// runs, the new shards must publish only the others.
func TestReshardFromTableKeepsPublishedRows(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		settings       string
		waits, stopped bool
	}{
		"at least once":         {},
		"exactly once":          {settings: "RELAY_DELIVERY=exactly-once"},
		"stopped relay":         {settings: "RELAY_AFTER_PUBLISH=delete RELAY_SHUTDOWN_TIMEOUT=10s", stopped: true},
		"part of a transaction": {waits: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, c.settings)
			w := f.Writer(t)
			locker := f.DB.Connect(t)
			waiting := withExistingTopic(t, f, w)

			var events []oracle.Event
			for i := range keys {
				events = append(events, fixture.Order(fmt.Sprint("key-", i)))
			}
			if c.waits {
				events = append(events, waiting)
			}

			fixture.Commit(t, w, events...)
			if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
				t.Fatal(err)
			}

			old := start(t, f, 1)
			f.Events(t, 2*keys)
			if c.stopped {
				old.stop(t)
				write(t, w)
			}

			b := fixture.Command(t, f.Environ(), "reshard", "2", "--from-table")
			fixture.Await(t, "the command marks or deletes rows", func() bool {
				return strings.Contains(b.Log(), "that an old shard has published") || !b.Running()
			})

			locker.Close(t.Context())
			if code := b.Code(t); code != 0 {
				t.Fatalf("exit code %d", code)
			}

			setenv(f, "KAFKA_TOPIC_CREATE=true")
			g := start(t, f, 2)
			write(t, w)
			f.Settled(t)
			g.stop(t)
			verifyOnce(t, f, w.Committed())
		})
	}
}

// An event waits for its topic, so every session of the old shard ends at the cutover LSN without
// confirming it.
func TestReshardWithAWaitingEvent(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	w := f.Writer(t)
	waiting := withExistingTopic(t, f, w)
	old := start(t, f, 1).await(t, "streaming")[0]
	fixture.Commit(t, w, waiting)
	write(t, w)
	f.Events(t, 2*keys)

	// Six delays of a backoff that starts at 25 to 50 ms take at least 1.5 s.
	const restarts, leastDelay = 8, 1500 * time.Millisecond
	atCutover := func(n int) func() bool {
		return func() bool { return strings.Count(old.Log(), "at which the shard count changes") >= n }
	}

	began := time.Now()
	b := fixture.Command(t, f.Environ(), "reshard", "2")
	fixture.Await(t, "the old shard restarts at the cutover", atCutover(restarts))
	if took := time.Since(began); took < leastDelay {
		t.Errorf("%d restarts without progress took %v, want at least %v", restarts, took, leastDelay)
	}

	if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(t.Context(), 1, -1, nil, waiting.Topic); err != nil {
		t.Fatal(err)
	}
	if code := b.Code(t); code != 0 || !strings.Contains(b.Log(), `start="LSN `) {
		t.Fatalf("exit code %d, want 0 and a cutover in the WAL", code)
	}

	g := start(t, f, 2)
	write(t, w)
	f.Settled(t)
	g.stop(t)
	verifyOnce(t, f, w.Committed())
}

// Only the memory of an old shard shows that the events after a waiting one are published. It must keep
// that knowledge while walrelay reshard waits for another relay to stop.
func TestWaitingForReshardResendsNothing(t *testing.T) {
	t.Parallel()
	for name, interrupted := range map[string]bool{"completed": false, "interrupted": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t)
			w := f.Writer(t)
			waiting := withExistingTopic(t, f, w)
			command(t, f, 0, "now has 2 shards", "reshard", "2", "--from-table")
			old := start(t, f, 2).await(t, "streaming")
			fixture.Commit(t, w, waiting)
			write(t, w)
			f.Events(t, 2*keys)

			release := delayReshard(t, f)
			b := fixture.Command(t, f.Environ(), "reshard", "1")
			old.await(t, "waiting")
			if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(t.Context(), 1, -1, nil, waiting.Topic); err != nil {
				t.Fatal(err)
			}

			if interrupted {
				b.Kill(t)
			} else {
				release()
				if code := b.Code(t); code != 0 {
					t.Fatalf("exit code %d", code)
				}
			}

			f.Settled(t)
			old.stop(t)
			verifyOnce(t, f, w.Committed())
		})
	}
}

// delayReshard holds the advisory lock of an unused shard, like a relay that is slow to stop.
func delayReshard(t *testing.T, f *fixture.Fixture) (release func()) {
	t.Helper()
	conn := f.DB.Connect(t)
	var tableOID uint32
	if err := conn.QueryRow(t.Context(), "SELECT 'outbox'::regclass::oid").Scan(&tableOID); err != nil {
		t.Fatal(err)
	}

	acquired, err := leader.New(conn.PgConn(), tableOID, shard.ID{Index: 1, Count: 3}).TryAcquire(t.Context())
	if err != nil || !acquired {
		t.Fatalf("acquired: %v, error: %v", acquired, err)
	}
	if _, err := conn.Exec(t.Context(), "SET idle_session_timeout = 0"); err != nil {
		t.Fatal(err)
	}

	return func() { conn.Close(t.Context()) }
}

// A suspended relay can miss a change of the count and the change back. Only the absence of its name then
// shows that others may have published.
func TestReshardErasesTheLastLeader(t *testing.T) {
	t.Parallel()
	const countLeaders = `SELECT count(*) FROM walrelay_state WHERE snapshot LIKE '%"poller"%'`
	f := newFixture(t)
	g := start(t, f, 1).await(t, "streaming")
	awaitSQL(t, f, "1", countLeaders)
	g.stop(t)

	command(t, f, 0, "now has 2 shards", "reshard", "2", "--from-table")
	command(t, f, 0, "now has 1 shard", "reshard", "1", "--from-table")
	if got := f.DB.Text(t, countLeaders); got != "0" {
		t.Errorf("walrelay_state names %s leaders, want none", got)
	}
}
