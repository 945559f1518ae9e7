package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// Under FOR ALL TABLES, the changes of another table exceed the memory for held messages several times,
// and one of its rows exceeds the size limit. They must count only toward the positions of the events.
func TestImportIntoAnotherPublishedTable(t *testing.T) {
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		for name, opts := range map[string][]fixture.Option{"plain": nil, "partitioned": {fixture.Partitioned()}} {
			t.Run(name, func(t *testing.T) {
				s := newService(t, server, append(opts, fixture.Set("RELAY_MEMORY_LIMIT", "32MiB"), fixture.Set("RELAY_MODE", "wal"))...)
				s.DB.Exec(t, fmt.Sprintf(`ALTER TABLE other REPLICA IDENTITY FULL;
					DROP PUBLICATION %[1]s; CREATE PUBLICATION %[1]s FOR ALL TABLES WITH (publish_via_partition_root)`, s.DB.Name))
				r := s.Relay(t).Ready(t)
				s.overtake(1)
				const rows = "INSERT INTO other SELECT repeat('x', 1000) FROM generate_series(1, 4000);"
				s.exec("BEGIN;" + events(10, 10) + rows + "SAVEPOINT s;" + rows)
				s.overtake(2)
				s.exec("ROLLBACK TO s; RELEASE s; UPDATE other SET v = v; INSERT INTO other VALUES (repeat('x', 3000000)); TRUNCATE other;" +
					events(11, 12) + bulk + "COMMIT")
				s.expect(10, 12)

				s.overtake(3)
				r.Stop(t)
				s.verify()
				if r.Reconnects(t) != 0 {
					t.Errorf("a session was restarted:\n%s", r.Log())
				}

				records := s.ReadAll(t)
				for i, want := range []int{0, 0, 0, 4002, 4003, 0} {
					if got, _ := harness.HeaderOf(records[i], "position"); !strings.HasSuffix(got, fmt.Sprintf("/%08x", want)) {
						t.Errorf("event %d has the position %s, want the ordinal %x", s.want[i], got, want)
					}
				}
			})
		}
	})
}

// While an upsert is in the middle of a row, PostgreSQL sends the small open transactions instead.
func TestMessageDuringAnUpsert(t *testing.T) {
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		s := newService(t, server,
			fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"))
		s.DB.Exec(t, "CREATE TABLE prices (id bigint PRIMARY KEY, note text)")
		r := s.Relay(t).Ready(t)
		s.overtake(1)
		s.exec("BEGIN;" + events(90, 90) + "ROLLBACK") // an earlier rollback does not matter
		s.exec(fmt.Sprintf(`BEGIN; SELECT pg_logical_emit_message(true, 'outbox',
			'{"event_id": "%s", "aggregate_type": "Order", "aggregate_id": "a", "event_type": "Created", "payload": "10"}')`, oracle.NewID()))
		s.DB.Exec(t, "INSERT INTO prices SELECT n, repeat('x', 1000) FROM generate_series(1, 1000) n ON CONFLICT DO NOTHING")
		s.overtake(2)
		s.awaitStatistics("stream_txns >= 2")

		s.exec("COMMIT")
		s.expect(10, 10)
		r.Stop(t)
		s.verify()
		if r.Reconnects(t) != 0 {
			t.Errorf("a session was restarted:\n%s", r.Log())
		}
	})
}
