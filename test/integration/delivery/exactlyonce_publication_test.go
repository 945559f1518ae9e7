package delivery

import (
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/postgres/slot"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The relay halts inside a transaction and is restarted with another publication. Its stored position counts
// Insert messages, so it applies only if the new publication yields the same ones.
func TestPublicationChangesInsideATransaction(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		for tables, want := range map[string]bool{"outbox, orders": true, "outbox": false} {
			f := newFixture(t, "wal", fixture.On(server), fixture.Set("RELAY_ON_POISON", "halt"), fixture.Set("REPLICATION_PUBLICATION", "former"),
				fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))
			f.DB.Exec(t, "CREATE TABLE orders (id int); ALTER PUBLICATION former ADD TABLE orders; CREATE PUBLICATION next FOR TABLE "+tables)
			first := f.Relay(t).Ready(t)
			f.DB.Exec(t, `INSERT INTO orders VALUES (1), (2);
				INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic)
				VALUES ('Order', '1', 'Created', '1', NULL), ('Order', '1', 'Created', '2', 'not a topic'), ('Order', '1', 'Created', '3', NULL)`)
			if err := first.Wait(t); err == nil {
				t.Fatal("the relay did not halt")
			}
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "false", "SELECT active::text FROM pg_replication_slots WHERE database = current_database()")

			slots := &slot.Manager{Names: slot.NewNames(f.Config(t).Replication.Slot, "next")}
			end, err := pglogrepl.ParseLSN(f.DB.Text(t, "SELECT pg_current_wal_flush_lsn()::text"))
			if err != nil {
				t.Fatal(err)
			}
			if same, err := slots.SameInserts(t.Context(), f.DB.Connect(t), "former", end); same != want || err != nil {
				t.Errorf("publication of %s: SameInserts returns %v and error %v", tables, same, err)
			}

			f.DB.Exec(t, "UPDATE outbox SET published_at = now() WHERE topic IS NOT NULL")
			f.Setenv("REPLICATION_PUBLICATION", "next")
			second := f.Relay(t).Ready(t)
			f.Confirmed(t)
			second.Stop(t)

			var values []string
			for _, r := range f.Events(t, 2) {
				values = append(values, string(r.Value))
			}
			if got := strings.Join(values, ""); got != "13" {
				t.Errorf("publication of %s: Kafka has the events %v\n%s", tables, values, second.Log())
			}
		}
	})
}
