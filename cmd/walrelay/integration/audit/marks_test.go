package audit

import (
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// storeSettings replaces fields of the last leader's settings. fields are the arguments of jsonb_build_object.
func storeSettings(t *testing.T, f *fixture.Fixture, fields string) {
	t.Helper()
	f.DB.Exec(t, "UPDATE walrelay_state SET snapshot = (snapshot::jsonb || jsonb_build_object("+fields+"))::text WHERE shard = "+staterow.Settings)
}

// The records of the old rows have expired long before the rows are marked.
func TestMarksFromLeavingKeepDoNotDateARow(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "KAFKA_TOPIC_PARTITIONS", "1", "KAFKA_TOPIC_CONFIG", "retention.ms=604800000")
	publish(t, f, insert(3, "'old'", "'{}'"))
	deleteRecords(t, f, f.Service+".events")
	f.DB.Exec(t, "UPDATE outbox SET created_at = now() - interval '20 days', published_at = CASE WHEN id > 1 THEN now() END")
	marked := f.DB.Text(t, "SELECT event_id FROM outbox WHERE id = 2")

	storeSettings(t, f, "'after_publish', 'keep'")
	wantCounts(t, run(t, f, 0, "--since", "720h"), audit.Counts{Rows: 3, Unknown: 3})

	f.DB.Exec(t, "UPDATE outbox SET published_at = now()")
	storeSettings(t, f, "'after_publish', 'mark', 'since', clock_timestamp()")
	lose(t, f, "new")
	wantCounts(t, run(t, f, 1, "--since", "720h"), audit.Counts{Rows: 4, Unknown: 3, Missing: 1})
	find(t, f, marked, audit.Unverified)

	f.Setenv("OUTBOX_COLUMN_CREATED_AT", "-")
	r := run(t, f, 1)
	wantCounts(t, r, audit.Counts{Rows: 1, Missing: 1})
	fixture.Contains(t, strings.Join(r.Limits, "\n"), "does not tell when they were sent")
	if e := find(t, f, marked, audit.Unverified); !e.At.IsZero() {
		t.Errorf("the row has the time %v", e.At)
	}

	// Release 0.6.0 stored no time, and marked the rows with a default.
	storeSettings(t, f, "'since', NULL")
	f.DB.Exec(t, "ALTER TABLE outbox ADD sent_at timestamptz DEFAULT now(); UPDATE outbox SET sent_at = clock_timestamp() WHERE aggregate_id = 'new'")
	f.Setenv("OUTBOX_COLUMN_PUBLISHED_AT", "sent_at")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 1, Missing: 1})
}
