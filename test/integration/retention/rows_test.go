package retention

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// In both modes, retention deletes expired rows and skips pending, recent and locked ones.
func TestRetention(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		for _, mode := range []string{"wal", "polling"} {
			f := fixture.New(t, fixture.On(s), fixture.Set("RELAY_MODE", mode), fixture.Set("OUTBOX_RETENTION", "24h"), fixture.Set("POLLING_INTERVAL", "1m"))
			first := f.Relay(t).Ready(t) // creates the slot
			locker := f.DB.Connect(t)
			lock, err := locker.Begin(t.Context())
			if err != nil {
				t.Fatal(err)
			}

			first.Stop(t)
			f.DB.Exec(t,
				`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) SELECT 'Order', n::text, 'created', now() FROM generate_series(1, 5000) n`)
			f.DB.Exec(t,
				`UPDATE outbox SET published_at = CASE WHEN id % 100 = 0 THEN NULL WHEN id <= 3500 THEN now() - interval '25 hours' ELSE now() - interval '23 hours' END`)
			if _, err := lock.Exec(t.Context(), "SELECT FROM outbox WHERE id IN (7, 2001) FOR UPDATE"); err != nil {
				t.Fatal(err)
			}

			left := "SELECT count(*) FILTER (WHERE published_at < now() - interval '24 hours') || ' old, ' || count(*) FILTER " +
				"(WHERE published_at > now() - interval '24 hours' AND id > 3500 AND id % 100 <> 0) || ' young' FROM outbox"
			r := f.Relay(t).Ready(t)
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "2 old, 1485 young", left)
			if n := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE id % 100 = 0"); n != "50" {
				t.Errorf("%s: %s of 50 rows that were not published are left", mode, n)
			}

			const deleted = "walrelay_retention_rows_deleted_total" // it rises just after each commit
			fixture.Await(t, "the deleted rows are counted", func() bool { return r.Metric(t, deleted) >= 3463 })
			if n := r.Metric(t, deleted); n != 3463 {
				t.Errorf("%s: %v rows are counted as deleted, want 3463", mode, n)
			}
			if err := lock.Rollback(t.Context()); err != nil {
				t.Fatal(err)
			}

			r.Stop(t)
			second := f.Relay(t).Ready(t)
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0 old, 1485 young", left)
			second.Stop(t)
		}
	})
}

// Without the DELETE privilege, the relay logs the GRANT and keeps publishing.
func TestRetentionWithoutPrivilege(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("OUTBOX_RETENTION", "1h"))
	role := f.Slot + "_keeper"
	f.DB.Exec(t, fmt.Sprintf("CREATE ROLE %s LOGIN; GRANT SELECT, UPDATE (published_at) ON outbox TO %s", role, role))
	defer func() { f.DB.Exec(t, fmt.Sprintf("DROP OWNED BY %s; DROP ROLE %s", role, role)) }()

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) "+
		"VALUES ('Order', '1', 'created', now() - interval '2 hours'), ('Order', '1', 'created', NULL)")
	cfg, err := pgx.ParseConfig(f.DB.URL())
	if err != nil {
		t.Fatal(err)
	}

	f.Setenv("DATABASE_URL", fmt.Sprintf("postgres://%s@%s:%d/%s", role, cfg.Host, cfg.Port, cfg.Database))
	r := f.Relay(t).Ready(t)
	r.Await(t, `GRANT DELETE ON \"public\".\"outbox\"`)
	f.Events(t, 1)
	f.Settled(t)
	r.Stop(t)
	if n := f.DB.Text(t, "SELECT count(*) FROM outbox"); n != "2" {
		t.Errorf("%s rows are left, want 2", n)
	}
}

// An exhausted sequence may be restarted with negative values, so the lowest ids can be the newest.
func TestRetentionBelowZero(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"integer", "bigint"} {
		f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("OUTBOX_RETENTION", "1h"))
		f.DB.Exec(t, "ALTER TABLE outbox ALTER id TYPE "+kind)
		f.DB.Exec(t, `INSERT INTO outbox (id, aggregate_type, aggregate_id, event_type, published_at) OVERRIDING SYSTEM VALUE
			SELECT n, 'Order', '1', 'created', now() - CASE WHEN n BETWEEN -2990 AND -1 THEN interval '1 minute' `+
			`ELSE interval '2 hours' END FROM generate_series(-3000, 5) n`)
		r := f.Relay(t).Ready(t)
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "2990, -2990 to -1", "SELECT count(*) || ', ' || min(id) || ' to ' || max(id) FROM outbox")
		r.Stop(t)
	}
}

// Retention also works with non-integer ids and status columns.
func TestRetentionOfOtherTables(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		opts          []fixture.Option
		table, status string // status is an SQL expression for the status of row n
	}{
		"uuid": {nil, "id uuid PRIMARY KEY DEFAULT gen_random_uuid(), status text", "NULL"},
		"text with a status": {[]fixture.Option{fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT")},
			"id text PRIMARY KEY DEFAULT gen_random_uuid()::text, status text NOT NULL DEFAULT 'NEW'", "CASE n % 10 WHEN 1 THEN 'FAILED' ELSE 'SENT' END"},
		"integer with a status": {[]fixture.Option{fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT")},
			"id integer PRIMARY KEY GENERATED ALWAYS AS IDENTITY, status text NOT NULL DEFAULT 'NEW'", "CASE n % 10 WHEN 1 THEN 'FAILED' ELSE 'SENT' END"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t,
				append(c.opts, fixture.Bare(), fixture.Set("RELAY_MODE", "polling"), fixture.Set("OUTBOX_RETENTION", "24h"), fixture.Set("OUTBOX_TABLE", "public.messages"),
					fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"), fixture.Set("OUTBOX_COLUMN_AGGREGATE_TYPE", "-"), fixture.Set("OUTBOX_COLUMN_EVENT_TYPE", "-"),
					fixture.Set("ROUTER_TOPIC", "{service}.all"), fixture.Set("RELAY_EXISTING_ROWS", "publish"))...)

			f.DB.Exec(t,
				"CREATE TABLE messages ("+c.table+", n int, aggregate_id text, payload text, created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz)")

			// Interleave expired and recent rows, as after space reuse. Every third row is recent.
			f.DB.Exec(t, fmt.Sprintf(`INSERT INTO messages (n, payload, status, published_at) SELECT n, repeat('x', 300), %s,
				now() - CASE WHEN n %% 3 = 0 THEN interval '23 hours' ELSE interval '25 hours' END FROM generate_series(1, 30000) n`, c.status))
			f.DB.Exec(t, "INSERT INTO messages (n, aggregate_id, payload) SELECT -n, 'k', '{}' FROM generate_series(1, 5) n")
			locker := f.DB.Connect(t)
			lock, err := locker.Begin(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if _, err := lock.Exec(t.Context(), "SELECT FROM messages WHERE n IN (5, 20000) FOR UPDATE"); err != nil {
				t.Fatal(err)
			}

			r := f.Relay(t).Ready(t)
			old := "published_at < now() - interval '24 hours' AND status IS DISTINCT FROM 'FAILED'"
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "5,20000", "SELECT string_agg(n::text, ',' ORDER BY n) FROM messages WHERE "+old)

			failed := 0
			if c.status != "NULL" {
				failed = 2000 // the FAILED rows, out of 3000, that are older than the retention
			}

			got := f.DB.Text(t, "SELECT count(*) FILTER (WHERE n % 3 = 0 AND n > 0) || ' young, ' || count(*) FILTER (WHERE status = 'FAILED' "+
				"AND n % 3 <> 0) || ' failed, ' || count(*) FILTER (WHERE n < 0) || ' new' FROM messages")
			want := fmt.Sprintf("10000 young, %d failed, 5 new", failed)
			if got != want {
				t.Errorf("%s are left, want %s", got, want)
			}
			if err := lock.Rollback(t.Context()); err != nil {
				t.Fatal(err)
			}
			r.Stop(t)
		})
	}
}

// Without a published_at column, retention is disabled and the log explains why.
func TestRetentionWithoutATime(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("OUTBOX_RETENTION", "1h"),
		fixture.Set("OUTBOX_PENDING", "topic=new"), fixture.Set("OUTBOX_PUBLISHED", "topic=sent"))
	f.DB.Exec(t, "ALTER TABLE outbox DROP COLUMN published_at")
	r := f.Relay(t).Ready(t)
	r.Await(t, "that records when a row was published")
	r.Stop(t)
}
