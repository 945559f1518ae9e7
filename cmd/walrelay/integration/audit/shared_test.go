package audit

import (
	"testing"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/integration/fixture"
)

// Each event has a row for each broker, and both publishers mark theirs in the same way.
func TestTableSharedWithAnotherBroker(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Superuser(), fixture.Set("OUTBOX_PENDING", "target=kafka,status=NEW"),
		fixture.Set("OUTBOX_PUBLISHED", "status=SENT,updated_at=now()"))
	f.DB.Exec(t, `ALTER TABLE outbox ADD target text, ADD status text DEFAULT 'NEW', ADD updated_at timestamptz, DROP event_id;
		ALTER TABLE outbox ADD event_id uuid NOT NULL`)

	const id = "0190a1b2-0000-7000-8000-000000000001"
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, `INSERT INTO outbox (event_id, aggregate_type, aggregate_id, event_type, target, status, published_at)
		VALUES ('`+id+`', 'Order', '1', 'Placed', 'rabbitmq', 'SENT', now()), ('`+id+`', 'Order', '1', 'Placed', 'kafka', 'NEW', NULL)`)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM outbox WHERE updated_at = published_at")
	r.Stop(t)

	if got := run(t, f, 0, "--strict"); got.Rows != 1 || got.Found != 1 || got.Excluded != 1 {
		t.Errorf("want 1 event on Kafka and 1 excluded row: %+v", got)
	}
	find(t, f, id, audit.OnKafka)
	fixture.Contains(t, command(t, f, "replay", "--all", "--dry-run"), " 1  in all")

	f.DB.Exec(t, "UPDATE outbox SET published_at = now() - interval '2 h'")
	f.Setenv("OUTBOX_RETENTION", "1h")
	f.Relay(t).Ready(t).Await(t, "retention deletes only the rows that satisfy")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "rabbitmq", "SELECT string_agg(target, ',') FROM outbox")
}

// The row can neither be deleted nor get the time that shows a discard, so only its dead letter shows it.
func TestDiscardWithACheckOnTheMark(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Superuser(), fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"))
	f.DB.Exec(t, "ALTER TABLE outbox ADD CHECK (published_at >= created_at); CREATE TABLE child (id bigint REFERENCES outbox)")

	f.Relay(t).Ready(t)
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', '1', 'Placed', 'not a topic');
		INSERT INTO child SELECT id FROM outbox`)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM outbox_dead_letter")
	command(t, f, "dead-letter", "discard", "--reason", "poison", "--yes")

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', '1', 'Paid')")
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	if got := run(t, f, 0); got.Rows != 1 || got.Found != 1 {
		t.Errorf("want 1 published event, which is on Kafka: %+v", got)
	}
}

func TestMisspelledTableIsRefused(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Superuser())
	f.Setenv("KAFKA_BROKER", "of-the-service")
	f.Walrelay(t, 0, "audit")

	f.Setenv("OUTBOX_TABLE", "")
	f.Setenv("OUTBOX_TABEL", "orders_outbox")
	fixture.Contains(t, f.Walrelay(t, 2, "audit"), "did you mean OUTBOX_TABLE?")
}
