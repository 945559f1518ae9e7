package tenants

import (
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// isolationRounds is enough rounds to exceed fixture.Limit if the troubled table delays each by 2 s.
const isolationRounds = 30

// isolation is a relay with a troubled table that shares its worker with at least one other.
type isolation struct {
	*pooledTenants
	relay    *fixture.Binary
	troubled string
}

func newIsolation(t *testing.T, server *harness.Server, settings ...string) isolation {
	t.Helper()
	ts := newTenantsOn(t, server, workers+1, append([]string{"POLLING_INTERVAL=1m"}, settings...)...)
	createTopic(t, ts, "events")
	p := ts.startAwake(t)
	ts.publish(t, ts.schemas...)
	ts.await(t, "0", ts.countRows("published_at IS NULL"))
	return isolation{ts, p, ts.busiestWorker(t)[0]}
}

func createTopic(t *testing.T, ts *pooledTenants, topic string) {
	t.Helper()
	if _, err := kadm.NewClient(ts.Kafka.Client(t)).CreateTopic(fixture.Within(t, fixture.Limit), 1, 1, nil, ts.Service+"."+topic); err != nil {
		t.Fatal(err)
	}
}

// othersContinue publishes for the other tenants. Before each round it calls provoke, which should
// give the worker a reason to return to the troubled table.
func (i isolation) othersContinue(t *testing.T, provoke func()) {
	t.Helper()
	others := slices.DeleteFunc(slices.Clone(i.schemas), func(schema string) bool { return schema == i.troubled })
	ctx := fixture.Within(t, fixture.Limit)
	for range isolationRounds {
		provoke()
		i.publishBefore(ctx, t, others...)
	}

	for schema, status := range statuses(t, i.relay) {
		if schema != i.troubled && !status.Ready {
			t.Errorf("%s is not ready: %s", schema, status.Reason)
		}
	}
	expectNoAlarm(t, i.relay, i.troubled)
}

func TestLockedTableDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	// The first mode blocks the poll, and the second only the update of published_at.
	for _, mode := range []string{"ACCESS EXCLUSIVE", "SHARE"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			s := newIsolation(t, ownServer(t))
			locker := s.newWriter(t)

			// The lock is queued before the insert commits, so it is granted before the relay can read the row.
			s.app.exec(t, "BEGIN")
			s.app.write(t, s.troubled, "a")
			locked := make(chan error, 1)
			go func() {
				_, err := locker.conn.Exec(t.Context(), "BEGIN; LOCK TABLE "+s.troubled+".outbox IN "+mode+" MODE")
				locked <- err
			}()
			s.await(t, "t", "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'BEGIN; LOCK%')")

			s.app.exec(t, "COMMIT")
			if err := <-locked; err != nil {
				t.Fatal(err)
			}
			s.othersContinue(t, func() {})
			locker.exec(t, "COMMIT")
			s.app.write(t, s.troubled, "a")
			s.verify(t)
		})
	}
}

func TestLockedRowsDoNotDelayOthers(t *testing.T) {
	t.Parallel()
	s := newIsolation(t, ownServer(t))
	s.run(t, "pause --pipeline "+s.troubled+".outbox")
	id := s.app.write(t, s.troubled, "a")
	locker := s.newWriter(t)
	locker.exec(t, "BEGIN; SELECT FROM "+s.troubled+".outbox WHERE published_at IS NULL FOR UPDATE")
	s.run(t, "resume --pipeline "+s.troubled+".outbox")
	s.consume(fixture.Within(t, fixture.Limit), t, id)
	s.othersContinue(t, func() { s.app.write(t, s.troubled, "a") })
	s.publish(t, s.troubled)
	locker.exec(t, "COMMIT")
	s.verifyOnce(t)
}

func TestHaltedTableDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	s := newIsolation(t, harness.Postgres(t), "RELAY_ON_POISON=halt")
	s.app.writeTo(t, s.troubled, "a", "not a topic")
	next := s.app.write(t, s.troubled, "a")
	fixture.Await(t, "the status gives the reason for the halt", func() bool {
		status := statuses(t, s.relay)[s.troubled]
		return !status.Ready && strings.Contains(status.Reason, "not a topic")
	})

	s.othersContinue(t, func() { s.app.write(t, s.troubled, "a") })
	s.expectUnpublished(t, next)
	s.DB.Exec(t, "UPDATE "+s.troubled+".outbox SET topic = NULL")
	s.verifyOnce(t)
	s.relay.Ready(t)
}

func TestMissingTopicDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	s := newIsolation(t, harness.Postgres(t), "KAFKA_TOPIC_CREATE=false", "KAFKA_UNKNOWN_TOPIC_WAIT=1h", "POLLING_INTERVAL=100ms")
	s.othersContinue(t, func() { s.app.writeTo(t, s.troubled, "a", s.Service+".missing") })
	s.publish(t, s.troubled) // nor the table's other topics
	createTopic(t, s.pooledTenants, "missing")
	s.verify(t)
}

func TestPausedTableDoesNotDelayOthers(t *testing.T) {
	t.Parallel()
	s := newIsolation(t, harness.Postgres(t))
	s.run(t, "pause --pipeline "+s.troubled+".outbox")
	id := s.app.write(t, s.troubled, "a")
	s.othersContinue(t, func() { s.app.write(t, s.troubled, "a") })
	s.expectUnpublished(t, id)
	fixture.Await(t, "the status shows the pause", func() bool { return statuses(t, s.relay)[s.troubled].Phase == "paused" })

	s.relay.Stop(t) // a pause survives a restart
	s.relay = s.start(t)
	fixture.Await(t, "the new relay shows the pause", func() bool { return statuses(t, s.relay)[s.troubled].Phase == "paused" })
	s.expectUnpublished(t, id)
	s.run(t, "resume --pipeline "+s.troubled+".outbox")
	s.verifyOnce(t)
}
