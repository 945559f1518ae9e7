// These tests check, on real servers, that a stalled walsender changes when events arrive, and nothing else.
// A stall delays new slots, so the tests do not call t.Parallel.

package slot

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// stalledService writes to an outbox whose topic has one partition. An event has a name, whose first letter is its key.
type stalledService struct {
	*fixture.Fixture
	t *testing.T
}

func newStalledService(t *testing.T, server *harness.Server) *stalledService {
	f := fixture.New(t, fixture.On(server), fixture.Payload("text"), fixture.Set("RELAY_MODE", "auto"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
	return &stalledService{f, t}
}

func insertNamed(names ...string) (sql string) {
	for _, name := range names {
		sql += fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '%s', 'Created', '%s');", name[:1], name)
	}
	return sql
}

func (s *stalledService) exec(conn *pgx.Conn, sql string) {
	s.t.Helper()
	if _, err := conn.Exec(s.t.Context(), sql); err != nil {
		s.t.Fatal(err)
	}
}

// stall waits until the relay streams, publishes the event a0, and stalls the walsender.
func (s *stalledService) stall() (resume func()) {
	s.t.Helper()
	s.DB.Eventually(fixture.Within(s.t, fixture.Limit), s.t, "1", "SELECT count(*) FROM walrelay_state, pg_stat_replication r, pg_replication_slots s "+
		"WHERE shard = "+staterow.Phase+" AND phase = 'streaming' AND slot_name = '"+s.Slot+"' AND r.pid = s.active_pid AND r.state <> 'startup'")
	s.DB.Exec(s.t, insertNamed("a0"))
	s.Settled(s.t)
	s.Confirmed(s.t)
	return s.DB.StallWalsenders(s.t)
}

// awaitLate waits until the relay reports the stall and the number of waiting events.
func (s *stalledService) awaitLate(b *fixture.Binary, events int) {
	s.t.Helper()
	fixture.Await(s.t, "status shows the late stream", func() bool {
		status := b.Status(s.t)
		return strings.Contains(fmt.Sprint(status.ToDo), "PostgreSQL's walsender waits for a lock") && status.Pending != nil && int(*status.Pending) == events
	})
}

// verify requires exactly these records, in order and from the stream.
func (s *stalledService) verify(want ...string) {
	s.t.Helper()
	var got []string
	for _, r := range s.ReadAll(s.t) {
		if _, streamed := harness.HeaderOf(r, "position"); !streamed {
			s.t.Errorf("%s has no position", r.Value)
		}
		got = append(got, string(r.Value))
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("Kafka has %v, want %v", got, want)
	}
}

// Each key is written in a way that a query of the table would get wrong.
func TestEventsWaitForALateStream(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		s := newStalledService(t, server)
		b := s.Binary(t).Ready(t)
		resume := s.stall()
		first := s.DB.Connect(t)
		second := s.DB.Connect(t)

		// The writer that inserts first commits last.
		s.exec(first, "BEGIN;"+insertNamed("a2"))
		s.exec(second, insertNamed("a1"))
		s.exec(first, "COMMIT")

		// Two instances of the service have each reserved a block of ids.
		const withID = "INSERT INTO outbox (id, aggregate_type, aggregate_id, event_type, payload) OVERRIDING SYSTEM VALUE VALUES "
		s.exec(first, withID+"(1050, 'Order', 'b', 'Created', 'b1')")
		s.exec(second, withID+"(1000, 'Order', 'b', 'Created', 'b2')")

		// c2 is the only pending row of its key, but not its first event.
		s.exec(first, insertNamed("c1")+"DELETE FROM outbox WHERE payload = 'c1'")
		s.exec(first, insertNamed("c2"))

		// The event is the row as it was inserted.
		s.exec(first, insertNamed("d1")+"UPDATE outbox SET payload = 'changed' WHERE payload = 'd1'")

		s.awaitLate(b, 6)
		s.verify("a0")
		resume()
		s.Settled(t)
		b.Stop(t)
		s.verify("a0", "a1", "a2", "b1", "b2", "c1", "c2", "d1")
		if log := b.Log(); strings.Contains(log, "WAL gap") || strings.Contains(log, "session ended") {
			t.Errorf("the stream was interrupted:\n%s", log)
		}
	})
}

// The walsender of the next leader stalls at the same record. A job deletes the published rows meanwhile.
func TestRolloutDuringAStall(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		s := newStalledService(t, server)
		b := s.Binary(t).Ready(t)
		resume := s.stall()
		s.DB.Exec(t, insertNamed("a1", "b1"))
		s.awaitLate(b, 2)

		s.DB.Exec(t, "DELETE FROM outbox WHERE published_at IS NOT NULL")
		b.Stop(t)
		s.DB.Exec(t, insertNamed("a2"))
		b = s.Binary(t).Ready(t)
		resume()
		s.Settled(t)
		s.Confirmed(t)
		if strings.Contains(b.Log(), "the application removes rows") {
			t.Errorf("the cleanup job passes for a writer that deletes unpublished rows:\n%s", b.Log())
		}
		b.Stop(t)
		s.verify("a0", "a1", "b1", "a2")
	})
}
