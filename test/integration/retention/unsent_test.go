package retention

import (
	"fmt"
	"testing"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// Each start runs a round of retention. The first relay finds the rows in its slot, and the second only in walrelay_state.
func TestRetentionKeepsIgnoredRowsUntilTheyAreReleased(t *testing.T) {
	t.Parallel()
	const failing = "walrelay_retention_failing"
	for name, create := range map[string]string{
		"default table": "",
		"uuid ids and local times": `CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), event_id uuid NOT NULL DEFAULT gen_random_uuid(),
				aggregate_type text, aggregate_id text, event_type text, payload jsonb, created_at timestamp DEFAULT now(), published_at timestamp);
			DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET TimeZone = ''Asia/Tokyo''', current_database()); END $$`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_RETENTION", "1h"))
			f.DB.Exec(t, create)
			f.Walrelay(t, 0, "migrate", "up")
			insert := func(name string, rows int, created, published string) {
				f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, created_at, published_at)
					SELECT 'Order', '%s', 'created', %s, %s FROM generate_series(1, %d) n,
						LATERAL (SELECT now() - interval '15 hours' + n * interval '1 second') t (at)`, name, created, published, rows))
			}
			round := func(want string, fails float64) {
				t.Helper()
				r := f.Relay(t).Ready(t)
				fixture.Await(t, "a round ends", func() bool { return r.Metric(t, "walrelay_retention_last_success_timestamp_seconds") > 0 })
				left := f.DB.Text(t, "SELECT coalesce(string_agg(k || ' ' || n, ', ' ORDER BY k), '') FROM (SELECT aggregate_id, count(*) FROM outbox GROUP BY 1) t (k, n)")
				if left != want || r.Metric(t, failing) != fails {
					t.Fatalf("%q are left, want %q; %s is %v", left, want, failing, r.Metric(t, failing))
				}
				if fails > 0 {
					fixture.Contains(t, r.Log(), "never sent", "walrelay release-ignored")
				}
				r.Stop(t)
			}

			round("", 0)
			insert("ignored", 150, "at", "at + interval '20 microseconds'")
			insert("epoch", 1, "now()", "'epoch'")
			insert("zero", 1, "now()", "'0001-01-01'")
			insert("sent", 150, "at - interval '48 hours'", "NULL")
			f.DB.Exec(t, "UPDATE outbox SET published_at = created_at + interval '48 hours 5 milliseconds' WHERE aggregate_id = 'sent'") // between the ignored rows
			round("epoch 1, ignored 150, zero 1", 1)
			f.DB.Exec(t, "UPDATE outbox SET event_type = 'changed'")
			round("epoch 1, ignored 150, zero 1", 1)

			fixture.Contains(t, f.Walrelay(t, 2, "release-ignored"), "152 rows", "--yes")
			f.Walrelay(t, 0, "release-ignored", "--yes")
			round("", 0)

			insert("later", 1, "at", "at")
			round("later 1", 1)
			f.Walrelay(t, 0, "release-ignored", "--always", "--yes")
			insert("intended", 1, "at", "at")
			round("", 0)
			if n := f.DB.Text(t, "SELECT count(*) FROM walrelay_state WHERE shard = "+staterow.Ignored); n != "1" {
				t.Errorf("walrelay_state has %s records of ignored rows", n)
			}
		})
	}
}

func TestSentRowsLeaveAPartitionWithUnsentOnes(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Partitioned(), fixture.Set("RELAY_MODE", "polling"), fixture.Set("OUTBOX_RETENTION", "24h"))
	day := pastDay(t, f, 5)
	f.DB.Exec(t, insertSQL(f, ago(5), 10, ago(5))+"; "+insertSQL(f, ago(5), 1, "'0001-01-01'"))

	r := f.Relay(t).Ready(t)
	r.Await(t, "retention keeps rows that were never sent")
	if n := f.DB.Text(t, "SELECT count(*) FROM "+day); n != "1" {
		t.Errorf("%s rows are left, want 1", n)
	}
	r.Stop(t)

	f.Walrelay(t, 0, "release-ignored", "--yes")
	f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, retentionTimeout), t, "t", "SELECT to_regclass('"+day+"') IS NULL")
}
