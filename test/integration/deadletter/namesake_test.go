package deadletter

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// The service's table has everything that walrelay would change in its own: an enum, no unique key, no grants and no policy.
func TestServiceOwnsTheNameOfTheDeadLetterTable(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"))
	f.DB.Exec(t, `CREATE TYPE failure AS ENUM ('TIMEOUT');
		CREATE TABLE outbox (id bigserial PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, payload jsonb, topic text, published_at timestamptz);
		CREATE TABLE outbox_dead_letter (LIKE outbox, reason failure);
		ALTER TABLE outbox_dead_letter ENABLE ROW LEVEL SECURITY`)

	const (
		problem       = "is not walrelay's dead-letter table"
		insertSQL     = "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', 'a', 'Changed', '{}', "
		definitionSQL = `SELECT concat_ws(' ', relacl, relhasindex, ARRAY(SELECT atttypid::regtype FROM pg_attribute WHERE attrelid = c.oid ORDER BY attnum))
			FROM pg_class c WHERE relname = 'outbox_dead_letter'`
	)
	before := f.DB.Text(t, definitionSQL)

	migrated := f.Walrelay(t, 1, "migrate", "up")
	f.Grant(t)
	if after := f.DB.Text(t, definitionSQL); after != before {
		t.Fatalf("the service's table has changed from %s to %s", before, after)
	}
	fixture.Contains(t, migrated, problem)
	fixture.Contains(t, f.Walrelay(t, 0, "migrate", "status"), problem)
	fixture.Contains(t, f.Walrelay(t, 1, "migrate", "print"), problem)
	fixture.Contains(t, f.Walrelay(t, 1, "dead-letter", "list"), problem)

	var findings string
	for _, finding := range fixture.Doctor(t, f.RelayEnviron(t)) {
		findings += finding.Text + "\n"
		for _, step := range finding.Fix {
			if strings.Contains(step.Text, "outbox_dead_letter") {
				t.Errorf("doctor advises %s", step.Text)
			}
		}
	}
	fixture.Contains(t, findings, problem)

	halting := f.Binary(t).Ready(t)
	f.DB.Exec(t, insertSQL+"NULL)")
	f.Settled(t)

	f.Walrelay(t, 0, "audit", "--event-id", "1")
	f.DB.Exec(t, insertSQL+"'not a topic')")
	if code := halting.Code(t); code != 1 || strings.Contains(halting.Log(), "is damaged") {
		t.Errorf("the relay has exited with %d:\n%s", code, halting.Log())
	}
	fixture.Contains(t, halting.Log(), problem)

	f.DB.Exec(t, "ALTER TABLE outbox_dead_letter RENAME TO worker_failures")
	f.Walrelay(t, 0, "migrate", "up")
	f.Relay(t).Ready(t)
	awaitDeadLetters(t, f, "a poison")
}
