package deadletter

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// createOwnOutbox migrates a service's own table that has these further columns, and no event id.
func createOwnOutbox(t *testing.T, f *fixture.Fixture, columns string) {
	t.Helper()
	f.Setenv("OUTBOX_COLUMN_EVENT_ID", "-")
	f.DB.Exec(t, `CREATE TABLE outbox (`+columns+`, aggregate_type text DEFAULT 'Order', aggregate_id text,
		event_type text DEFAULT 'Created', payload jsonb DEFAULT '{}', topic text, published_at timestamptz)`)
	f.Walrelay(t, 0, "migrate", "up")
}

const (
	paddedID      = "id char(40) PRIMARY KEY DEFAULT gen_random_uuid(), created_at timestamptz NOT NULL DEFAULT now()"
	insertPoison  = "INSERT INTO outbox (aggregate_id, topic) VALUES ('a', 'not a topic')"
	insertHealthy = "INSERT INTO outbox (aggregate_id) VALUES ('healthy')"
)

func TestFailedRetryIsRecordedOnce(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ columns, change string }{
		"padded id": {columns: paddedID},
		"created_at was NULL": {
			columns: "id bigserial PRIMARY KEY, created_at timestamptz",
			change:  "UPDATE outbox SET created_at = now(); ALTER TABLE outbox ALTER created_at SET NOT NULL, ALTER created_at SET DEFAULT now()",
		},
		"created_at has gained a time zone": {
			columns: "id bigserial PRIMARY KEY, created_at timestamp NOT NULL DEFAULT now()",
			change:  "ALTER TABLE outbox ALTER created_at TYPE timestamptz",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Bare())
			createOwnOutbox(t, f, c.columns)
			r := f.Relay(t).Ready(t)
			f.DB.Exec(t, insertPoison)
			awaitDeadLetters(t, f, "a poison")
			r.Stop(t)

			if c.change != "" {
				f.DB.Exec(t, c.change)
			}
			sendRequest(t, f, "retry", "true")
			f.Relay(t).Ready(t)
			f.DB.Exec(t, insertHealthy)
			f.Settled(t)
			awaitText(t, f, "2", "SELECT string_agg(concat(letter_attempts, letter_request), ' ') FROM outbox_dead_letter")
		})
	}
}

// With an old slot and no progress, only its dead letter keeps the relay from publishing a discarded event.
func TestDiscardedPaddedIDIsNotReplayed(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("ROUTER_TOPIC_ALLOW", "other"))
	createOwnOutbox(t, f, paddedID)
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, fmt.Sprintf("SELECT pg_copy_logical_replication_slot('%[1]s', '%[1]s_0')", f.Slot))
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_id) VALUES ('a')")
	awaitDeadLetters(t, f, "a poison")
	f.Walrelay(t, 0, "dead-letter", "discard", "--yes", "--event-id", f.DB.Text(t, "SELECT id FROM outbox"))
	r.Stop(t)

	f.DB.Exec(t, "TRUNCATE walrelay_state; UPDATE outbox_dead_letter SET letter_position = NULL")
	f.Setenv("REPLICATION_SLOT", f.Slot+"_0")
	f.Setenv("ROUTER_TOPIC_ALLOW", "")
	r = f.Relay(t).Ready(t)
	f.DB.Exec(t, insertHealthy)
	f.Settled(t)
	r.Stop(t)

	if n := len(f.ReadAll(t)); n != 1 {
		t.Errorf("Kafka has %d records, want only the healthy one", n)
	}
	if strings.Contains(r.Log(), "the application changes rows") {
		t.Error("the relay takes the padding for a change of the row")
	}
}
