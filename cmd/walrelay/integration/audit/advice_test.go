package audit

import (
	"regexp"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// Events 3 to 14 of a key are missing, and 15 is on Kafka. One replay must restore them in order, and end with 15.
func TestAdviceReplaysManyMissingEventsInOrder(t *testing.T) {
	t.Parallel()
	const uuidIDs = "ALTER TABLE outbox ALTER id DROP IDENTITY; " +
		"ALTER TABLE outbox ALTER id TYPE uuid USING gen_random_uuid(), ALTER id SET DEFAULT gen_random_uuid()"

	for name, change := range map[string]string{
		"integer ids":  "SELECT",
		"uuid ids":     uuidIDs + ", ALTER created_at SET DEFAULT clock_timestamp()",
		"order column": uuidIDs + ", ADD walrelay_order bigserial",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t)
			f.DB.Exec(t, "DROP TABLE outbox_dead_letter; "+change)
			f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at)
				SELECT 'Order', '1', 'created', to_jsonb(n), now() FROM generate_series(1, 15) n WHERE pg_sleep(0.001) IS NOT NULL`)
			f.Walrelay(t, 0, "replay", "--event-id", f.DB.Text(t, "SELECT string_agg(event_id::text, ',') FROM outbox WHERE payload::int IN (1, 2, 15)"))
			fixture.Contains(t, f.Walrelay(t, 1, "audit", "--examples", "12"), "replay --event-id ID,…")

			out := f.Walrelay(t, 1, "audit")
			fixture.Contains(t, out, "other topics", "skip")
			advice := regexp.MustCompile(`walrelay (replay .*) --dry-run\n`).FindStringSubmatch(out)
			if advice == nil {
				t.Fatalf("the audit advises no dry run:\n%s", out)
			}
			fixture.Contains(t, f.Walrelay(t, 0, strings.Fields(advice[1]+" --dry-run")...), "13  in all")
			f.Walrelay(t, 0, strings.Fields(advice[1])...)
			f.Walrelay(t, 0, "audit")

			var values []string
			for _, record := range f.ReadAll(t) {
				values = append(values, string(record.Value))
			}
			if got, want := strings.Join(values, " "), "1 2 15 3 4 5 6 7 8 9 10 11 12 13 14 15"; got != want {
				t.Errorf("the topic has %s, want %s", got, want)
			}
		})
	}
}

// The audit reduces its candidates for the first missing row several times.
func TestAdviceForALostTopic(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at)
		SELECT 'Order', n % 1000, 'created', CASE WHEN n >= 9 THEN now() END FROM generate_series(1, 41000) n`)
	fixture.Contains(t, f.Walrelay(t, 1, "audit"), "walrelay replay --from-id 9 --dry-run\n")
	fixture.Contains(t, f.Walrelay(t, 1, "audit", "--aggregate-id", "7"), "walrelay replay --from-id 1007 --aggregate-id 7 --dry-run\n")
}

// The domain makes the search for the first missing row fail, as a timeout would.
func TestAuditReportsWithoutItsAdvice(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.DB.Exec(t, `CREATE DOMAIN row_id AS text CHECK (current_query() NOT LIKE '/* walrelay:first-row */%');
		DROP TABLE outbox_dead_letter; ALTER TABLE outbox ALTER id DROP IDENTITY; ALTER TABLE outbox ALTER id TYPE row_id;
		INSERT INTO outbox (id, aggregate_type, aggregate_id, event_type, published_at) SELECT n, 'Order', n, 'created', now() FROM generate_series(1, 15) n`)

	fixture.Contains(t, f.Walrelay(t, 1, "audit"), "15  MISSING", "replay --event-id ID,…", "the first missing row is unknown")
}
