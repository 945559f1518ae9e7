package retention

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/migrations"
	"walrelay/postgres/daily"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Rows of a table that is partitioned by day are published from whatever partition they are in, in either mode.
func TestPartitionsArePublished(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		for _, mode := range []string{"wal", "polling"} {
			f := fixture.New(t, fixture.On(s), fixture.Partitioned(), fixture.Notify(), fixture.Set("RELAY_MODE", mode), fixture.Set("POLLING_INTERVAL", "30s"))
			r := f.Relay(t).Ready(t)
			f.DB.Exec(t, insertSQL(f, "now() + (n % 4 - 1) * interval '1 day'", 200, ""))
			f.DB.Exec(t, insertSQL(f, "now() - interval '10 days'", 20, "")) // in the DEFAULT partition
			f.Events(t, 220)
			f.Settled(t)
			if n := f.DB.Text(t, "SELECT count(DISTINCT tableoid) FROM outbox"); n != "5" {
				t.Errorf("%s: the rows are in %s partitions, want 5", mode, n)
			}
			r.Stop(t)
		}
	})
}

// pastDay creates the partition for a past day and returns its name.
func pastDay(t *testing.T, f *fixture.Fixture, ago int) string {
	t.Helper()
	day := daily.NewDay(f.Table, f.Config(t).Outbox.Columns, time.Now().AddDate(0, 0, -ago))
	f.DB.Exec(t, day.SQL())
	return day.Table.Name
}

// insertSQL returns an INSERT of n rows. created and published are SQL expressions; an empty
// published means NULL.
func insertSQL(f *fixture.Fixture, created string, n int, published string) string {
	if published == "" {
		published = "NULL"
	}
	return fmt.Sprintf("INSERT INTO %s (aggregate_type, aggregate_id, event_type, payload, created_at, published_at) "+
		"SELECT 'Order', n::text, 'created', '{}', %s, %s FROM generate_series(1, %d) n",
		f.Table.SQL(), created, published, n)
}

const daysAgo = "date_trunc('day', now(), 'UTC') + interval '1 hour' - interval '%d days'"

func ago(days int) string { return fmt.Sprintf(daysAgo, days) }

// retentionTimeout covers several retention runs. Under load a run may time out on a lock, and the
// next starts a minute later.
const retentionTimeout = 3 * time.Minute

// partitions is a query for which of these partitions are left.
func partitions(names ...string) string {
	return "SELECT coalesce(string_agg(relname, ' ' ORDER BY relname), '') FROM pg_class WHERE relname IN ('" + strings.Join(names, "', '") + "')"
}

// Retention drops expired partitions unless they hold pending or recently published rows, creates
// future ones, and deletes expired rows from the DEFAULT partition.
func TestPartitionsPastRetention(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		const days = "SELECT count(*) FROM pg_inherits WHERE inhparent = 'outbox'::regclass AND inhrelid <> 'outbox_default'::regclass"
		f := fixture.New(t, fixture.On(s), fixture.Partitioned(), fixture.Set("OUTBOX_RETENTION", "24h"))
		f.DB.Exec(t, `DO $$ DECLARE p regclass; BEGIN
			FOR p IN SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = 'outbox'::regclass `+
			`AND pg_get_expr((SELECT relpartbound FROM pg_class WHERE oid = inhrelid), inhrelid) <> 'DEFAULT'
				ORDER BY inhrelid DESC LIMIT 10 LOOP EXECUTE 'DROP TABLE ' || p; END LOOP; END $$`)

		gone := pastDay(t, f, 5)
		young := pastDay(t, f, 4)
		empty := pastDay(t, f, 3)
		f.DB.Exec(t, insertSQL(f, ago(5), 1000, "now() - interval '30 hours'"))
		f.DB.Exec(t, insertSQL(f, ago(4), 1000, "CASE WHEN n = 500 THEN now() - interval '1 hour' ELSE now() - interval '30 hours' END"))
		f.DB.Exec(t, insertSQL(f, ago(9), 100, "CASE WHEN n <= 40 THEN now() - interval '1 hour' ELSE now() - interval '30 hours' END")) // in the DEFAULT partition

		// A row in the DEFAULT partition prevents the creation of a partition for its day.
		f.DB.Exec(t, insertSQL(f, "now() + interval '13 days'", 1, "now()"))
		r := f.Relay(t).Ready(t)
		limit := fixture.Within(t, retentionTimeout)
		f.DB.Eventually(limit, t, young, partitions(gone, young, empty))

		// Yesterday to 14 days ahead is 16 partitions; young adds one, and day 13 cannot be created.
		f.DB.Eventually(limit, t, "16", days)
		f.DB.Eventually(limit, t, "41", "SELECT count(*) FROM outbox_default")
		if n := f.DB.Text(t,
			"SELECT count(*) FROM outbox WHERE created_at < now() - interval '3 days 12 hours' AND created_at > now() - interval '8 days'"); n != "1000" {
			t.Errorf("%s rows are left of the day that stays, want all of them", n)
		}

		for name, want := range map[string]float64{"walrelay_retention_partitions_dropped_total": 2, "walrelay_retention_partitions_ahead": 12,
			"walrelay_retention_rows_deleted_total": 60, "walrelay_retention_errors_total": 0} {
			fixture.Await(t, fmt.Sprintf("%s is %v", name, want), func() bool { return r.Metric(t, name) == want })
		}
		r.Await(t, "its rows are in the DEFAULT partition")

		f.DB.Exec(t, insertSQL(f, "now() + interval '10 days'", 5, "")) // into a partition that the relay created
		f.Events(t, 5)
		f.Settled(t)
		r.Stop(t)
		if n := f.DB.Text(t, days); n != "16" {
			t.Errorf("got %s daily partitions, want 16", n)
		}
		if n := f.DB.Text(t, "SELECT count(*) FROM pg_class c WHERE relispartition AND relkind = 'r' "+
			"AND NOT coalesce(reloptions @> '{vacuum_truncate=false,autovacuum_vacuum_threshold=10000}', false)"); n != "0" {
			t.Errorf("%s partitions lack the vacuum storage parameters", n)
		}
	})
}

// An expired partition is not dropped while an open transaction has inserted into it. The row is
// published after the commit and expires normally.
func TestPartitionWithOpenTransactionIsKept(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		for _, mode := range []string{"wal", "polling"} {
			// Start a relay first: slot creation would wait for the open transaction.
			f := fixture.New(t, fixture.On(s), fixture.Partitioned(), fixture.Set("RELAY_MODE", mode), fixture.Set("POLLING_INTERVAL", "100ms"))
			day := pastDay(t, f, 3)
			other := pastDay(t, f, 4)
			f.DB.Exec(t, insertSQL(f, ago(3), 100, "now() - interval '30 hours'"))
			first := f.Relay(t).Ready(t)
			f.DB.Exec(t, insertSQL(f, "now()", 1, ""))
			f.Events(t, 1)
			f.Settled(t)
			first.Stop(t)
			last := daily.NewDay(f.Table, f.Config(t).Outbox.Columns, time.Now().AddDate(0, 0, daily.DaysAhead)).Table.Name
			f.DB.Exec(t, "DROP TABLE "+last)

			tx, err := f.DB.Connect(t).Begin(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			if _, err := tx.Exec(t.Context(), insertSQL(f, ago(3), 1, "")); err != nil {
				t.Fatal(err)
			}

			f.Setenv("OUTBOX_RETENTION", "24h")
			f.Setenv("LOG_LEVEL", "debug")
			busy := startWriter(t, f)
			r := f.Relay(t).Ready(t)
			r.Await(t, "partition is in use")
			if left := f.DB.Text(t, partitions(day, other, last)); left != other+" "+day+" "+last {
				t.Errorf("%s: while a transaction of the day is open there are partitions %q: none may be dropped, and one is to be made", mode, left)
			}
			if err := tx.Commit(t.Context()); err != nil {
				t.Fatal(err)
			}

			written := busy()
			f.Events(t, written+2)
			f.Settled(t)
			r.Stop(t)

			// Retention counts from the time of publication.
			second := f.Relay(t).Ready(t)
			f.DB.Eventually(fixture.Within(t, retentionTimeout), t, day, partitions(day, other))
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "101", "SELECT count(*) FROM "+day)
			second.Stop(t)
			f.DB.Exec(t, "UPDATE "+day+" SET published_at = now() - interval '25 hours'")
			third := f.Relay(t).Ready(t)
			f.DB.Eventually(fixture.Within(t, retentionTimeout), t, "", partitions(day, other))
			third.Stop(t)
		}
	})
}

// startWriter inserts rows continuously. The returned function stops it and returns the count.
func startWriter(t *testing.T, f *fixture.Fixture) func() int {
	conn := f.DB.Connect(t)
	sql := insertSQL(f, "now()", 1, "")
	stop := make(chan struct{})
	written := make(chan int, 1)
	go func() {
		n := 0
		defer func() { written <- n }()
		for ; ; n++ {
			select {
			case <-stop:
				return
			default:
			}
			if _, err := conn.Exec(t.Context(), sql); err != nil {
				t.Errorf("a writer failed: %v", err)
				return
			}
		}
	}()
	return func() int { close(stop); return <-written }
}

// A row commits after the relay has found the partition free of pending rows, while it waits for
// the table lock. The partition must not be dropped.
func TestCommitWhileWaitingToDropPartition(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		f := fixture.New(t, fixture.On(s), fixture.Partitioned(), fixture.Set("OUTBOX_RETENTION", "24h"), fixture.Set("RELAY_MODE", "polling"))
		day := pastDay(t, f, 3)
		f.DB.Exec(t, insertSQL(f, ago(3), 100, "now() - interval '30 hours'"))
		tx, err := f.DB.Connect(t).Begin(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if _, err := tx.Exec(t.Context(), insertSQL(f, ago(3), 1, "")); err != nil {
			t.Fatal(err)
		}

		watcher := f.DB.Connect(t)
		r := f.Relay(t).Ready(t)
		limit := time.Now().Add(fixture.Limit)
		for waits := false; !waits; {
			err := watcher.QueryRow(t.Context(),
				"SELECT EXISTS (SELECT FROM pg_locks WHERE relation = 'outbox'::regclass AND mode = 'AccessExclusiveLock' AND NOT granted)").Scan(&waits)
			if err != nil || time.Now().After(limit) {
				t.Fatal("the relay never waited for the lock", err)
			}
		}

		if err := tx.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
		f.Events(t, 1)
		f.Settled(t)
		r.Stop(t)
		if n := f.DB.Text(t, "SELECT count(*) FROM "+day); n != "101" {
			t.Errorf("%s rows are left in the day, want 101", n)
		}
	})
}

// A pending row prevents its partition from being dropped, and the relay logs this.
func TestPartitionsWithUnpublishedRowsStay(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Partitioned(), fixture.Set("OUTBOX_RETENTION", "24h"), fixture.Set("RELAY_MODE", "polling"))
	day := pastDay(t, f, 3)
	f.DB.Exec(t, insertSQL(f, ago(3), 100, "now() - interval '30 hours'"))
	f.DB.Exec(t, insertSQL(f, ago(3), 1, ""))

	// Lock the row, so that the relay cannot mark it as published.
	locker, err := f.DB.Connect(t).Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := locker.Exec(t.Context(), "SELECT FROM outbox WHERE published_at IS NULL FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	r := f.Relay(t).Ready(t)
	r.Await(t, "it has unpublished rows")
	if left := f.DB.Text(t, partitions(day)); left != day {
		t.Error("a partition with a row that is not published was dropped")
	}
	if err := locker.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.Events(t, 1)
	f.Settled(t)
	r.Stop(t)
}

// Partition maintenance requires membership in the owner role. Without it the relay logs the GRANT;
// with it, new partitions belong to the owner.
func TestPartitionsNeedTheOwner(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, s *harness.Server) {
		f := fixture.New(t, fixture.On(s), fixture.Partitioned(), fixture.Set("RELAY_MODE", "polling"), fixture.Set("OUTBOX_RETENTION", "24h"))
		day := pastDay(t, f, 3)
		owner := f.Slot + "_owner"
		role := f.Slot + "_relay"
		f.DB.Exec(t, fmt.Sprintf("CREATE ROLE %s; CREATE ROLE %s LOGIN; GRANT CREATE ON SCHEMA public TO %s", owner, role, owner))
		t.Cleanup(func() { f.DB.DropRole(t, owner) })
		t.Cleanup(func() { f.DB.DropRole(t, role) })

		o := migrations.Options{Table: f.Table, Columns: f.Config(t).Outbox.Columns, Publication: f.DB.Name, Polling: true, Retention: true}
		sql, err := migrations.Role(o, role, "mark")
		if err != nil {
			t.Fatal(err)
		}

		f.DB.Exec(t, sql)
		f.DB.Exec(t, "DROP TABLE outbox_p"+time.Now().UTC().AddDate(0, 0, 14).Format("20060102"))
		cfg, err := pgx.ParseConfig(f.DB.URL())
		if err != nil {
			t.Fatal(err)
		}

		f.Setenv("DATABASE_URL", fmt.Sprintf("postgres://%s@%s:%d/%s", role, cfg.Host, cfg.Port, cfg.Database))
		r := f.Relay(t).Ready(t)
		r.Await(t, "its owner is a superuser")
		r.Stop(t)
		f.DB.Exec(t, fmt.Sprintf(`DO $$ DECLARE p regclass; BEGIN
			FOR p IN SELECT relid FROM pg_partition_tree('outbox') LOOP EXECUTE format('ALTER TABLE %%s OWNER TO %s', p); END LOOP; END $$`, owner))
		r = f.Relay(t).Ready(t)
		r.Await(t, fmt.Sprintf(`GRANT \"%s\" TO \"%s\"`, owner, role))

		f.DB.Exec(t, insertSQL(f, "now()", 1, ""))
		f.Events(t, 1)
		r.Stop(t)
		f.DB.Exec(t, fmt.Sprintf("GRANT %s TO %s", owner, role))
		r = f.Relay(t).Ready(t)
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "", partitions(day))

		// After a lock timeout, creation is retried a minute later.
		f.DB.Eventually(fixture.Within(t, 2*fixture.Limit), t, "17 of 17", fmt.Sprintf(
			"SELECT count(*) FILTER (WHERE relowner = '%s'::regrole) || ' of ' || count(*) FROM pg_class WHERE relispartition AND relkind = 'r'", owner))
		r.Stop(t)
	})
}

// Partition maintenance quotes names as identifiers, and again inside SQL string literals.
func TestPartitionsOfAnOddName(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Partitioned(), fixture.Set("OUTBOX_TABLE", `public.it's {day} %I $$ Day `+strings.Repeat("é", 15)),
		fixture.Set("OUTBOX_RETENTION", "24h"), fixture.Set("RELAY_MODE", "polling"))
	pastDay(t, f, 3)
	days := "SELECT count(*) FROM pg_inherits"
	f.DB.Exec(t, insertSQL(f, ago(3), 10, "now() - interval '30 hours'"))
	f.DB.Exec(t, insertSQL(f, ago(9), 10, "now() - interval '30 hours'"))
	before := f.DB.Text(t, days)
	r := f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM "+f.Table.SQL())
	if n := r.Metric(t, "walrelay_retention_partitions_dropped_total"); n != 1 || before == f.DB.Text(t, days) {
		t.Errorf("%v partitions were dropped, want 1", n)
	}
	r.Stop(t)
}

// Without OUTBOX_RETENTION the relay leaves partitions alone but warns before they run out.
func TestPartitionsWithoutRetention(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Partitioned())
	day := pastDay(t, f, 3)
	f.DB.Exec(t, `DO $$ BEGIN FOR n IN 2..14 LOOP EXECUTE 'DROP TABLE outbox_p' || to_char((now() AT TIME ZONE 'UTC')::date + n, 'YYYYMMDD'); END LOOP; END $$`)
	r := f.Relay(t).Ready(t)
	r.Await(t, "about to run out of daily partitions")
	if n := r.Metric(t, "walrelay_retention_partitions_ahead"); n != 1 {
		t.Errorf("%v days are ahead, want 1", n)
	}

	r.Stop(t)
	if left := f.DB.Text(t, partitions(day)); left != day {
		t.Error("a partition was dropped")
	}
}

// With a custom partitioning scheme, retention deletes rows instead of dropping partitions.
func TestCustomPartitioning(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("OUTBOX_RETENTION", "24h"), fixture.Set("RELAY_MODE", "polling"))
	f.DB.Exec(t,
		`CREATE TABLE outbox (id bigserial, event_id uuid DEFAULT gen_random_uuid(), aggregate_type text, aggregate_id text, event_type text, payload jsonb,
		created_at timestamptz DEFAULT now(), published_at timestamptz, PRIMARY KEY (id, created_at)) PARTITION BY RANGE (created_at);
		CREATE TABLE everything PARTITION OF outbox FOR VALUES FROM ('2000-01-01') TO ('2100-01-01')`)

	f.DB.Exec(t, insertSQL(f, ago(3), 100, "now() - interval '30 hours'"))
	f.DB.Exec(t, insertSQL(f, ago(3), 1, "now()"))
	r := f.Relay(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM outbox")
	r.Stop(t)
}
