package tables

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"walrelay/checkpoint"
	"walrelay/postgres/table"
	"walrelay/relay/monitor/probe"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
	"walrelay/test/storetest"
)

const (
	ignoredTotal   = "walrelay_rows_ignored_total"
	ignoredWarning = "new rows are ignored, because they are not pending"
)

// insertWith returns the statement that inserts n rows with these values of created_at and published_at.
func insertWith(n int, times string) string {
	return fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, created_at, published_at) "+
		"SELECT 'Order', '1', 'Created', %s FROM generate_series(1, %d);", times, n)
}

var (
	insertPending  = insertWith(1, "now(), NULL")
	insertIgnored  = insertWith(1, "now(), now()")
	insertLate     = insertWith(1, "now() - interval '3 days', now()") // an ignored row of an event that was reported late
	insertRestored = insertWith(1, "now() - interval '25 hours', now() - interval '25 hours'")
)

// rescueSQL returns the statements of the manual that publish the rows 101 to 200: without keep, and with it.
func rescueSQL(t *testing.T) (update, insert string) {
	statement := func(path, heading string) string {
		page, err := os.ReadFile("../../../docs/" + path)
		if err != nil {
			t.Fatal(err)
		}
		_, section, _ := strings.Cut(string(page), heading)
		return strings.TrimPrefix(strings.Split(section, "```")[1], "sql")
	}
	return statement("operate/runbook.md", "## OutboxRowsIgnored"), statement("advanced/without-marks.md", "## Missing events without a gap")
}

func TestStreamCountsIgnoredRows(t *testing.T) {
	t.Parallel()
	update, insert := rescueSQL(t)
	for name, c := range map[string]struct {
		option fixture.Option
		rescue string
	}{
		"daily partitions": {fixture.Partitioned(), update},
		"delete":           {fixture.Set("RELAY_AFTER_PUBLISH", "delete"), update},
		"keep":             {fixture.Set("RELAY_AFTER_PUBLISH", "keep"), insert},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, c.option, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
			expect := func(r *fixture.Relay, events int, ignored float64) {
				t.Helper()
				f.DB.Exec(t, insertPending) // once it has arrived, the relay has read all earlier rows
				f.Events(t, events)
				if got := r.Metric(t, ignoredTotal); got != ignored {
					t.Errorf("%v rows are counted, want %v", got, ignored)
				}
			}

			r := f.Relay(t).Ready(t)
			r.Await(t, "msg=streaming")
			f.DB.Exec(t, insertRestored)
			f.DB.Exec(t, "BEGIN; "+insertIgnored+" ROLLBACK")
			expect(r, 1, 0)
			logcheck.Absent(t, r.Log(), ignoredWarning)

			f.DB.Exec(t, "SELECT setval(pg_get_serial_sequence('outbox', 'id'), 198)")
			f.DB.Exec(t, insertIgnored+insertLate)
			expect(r, 2, 2)
			fixture.Contains(t, r.Log(), `\"published_at\" IS NULL`, "runbook.md#outboxrowsignored")
			if n := logcheck.Count(t, r.Log(), ignoredWarning); n != 1 {
				t.Errorf("%d warnings, want 1", n)
			}

			r.Stop(t)
			f.DB.Exec(t, insertIgnored)
			r = f.Relay(t).Ready(t)
			expect(r, 3, 1) // only the row that the first relay has not read

			f.DB.Exec(t, c.rescue)
			f.Events(t, 5)
		})
	}
}

// The relay needs two checks, which are 30 s apart. The first period has only marks and rows that must not count.
func TestSearchForIgnoredRows(t *testing.T) {
	t.Parallel()
	const partitionedByMark = `CREATE TABLE outbox (id bigserial, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text, aggregate_id text,
		event_type text, payload jsonb, created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz) PARTITION BY LIST ((published_at IS NULL));
		CREATE TABLE outbox_new PARTITION OF outbox FOR VALUES IN (true); CREATE TABLE outbox_sent PARTITION OF outbox DEFAULT; CREATE INDEX ON outbox (id)`

	var group sync.WaitGroup
	defer group.Wait()
	for mode, create := range map[string]string{"polling": "", "wal": partitionedByMark} {
		group.Go(func() { // not t.Parallel, because they only wait
			t.Run(mode, func(t *testing.T) {
				f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", mode))
				f.DB.Exec(t, create)
				f.Walrelay(t, 0, "migrate", "up")
				f.DB.Exec(t, insertWith(1, "now(), '-infinity'"))

				r := f.Relay(t).Ready(t)
				r.Await(t, map[string]string{"polling": "msg=polling", "wal": "msg=streaming"}[mode])
				ctx, stop := context.WithCancel(t.Context())
				var monitor sync.WaitGroup
				monitor.Go(func() { r.Monitor(ctx) })
				defer monitor.Wait()
				defer stop()

				r.Await(t, "inserts rows with a zero time") // the first check
				f.DB.Exec(t, insertWith(50, "now(), NULL"))
				f.Events(t, 50)
				f.Settled(t)

				inserted := 0.0
				for deadline := time.Now().Add(3 * time.Minute); r.Metric(t, ignoredTotal) == 0; time.Sleep(5 * time.Second) {
					if time.Now().After(deadline) {
						t.Fatal("no ignored row is counted")
					}
					f.DB.Exec(t, insertLate+strings.Repeat(insertRestored, 3))
					inserted++
				}

				if got := r.Metric(t, ignoredTotal); got > inserted {
					t.Errorf("%v rows are counted, but only %v were ignored", got, inserted)
				}
				r.Await(t, ignoredWarning)
			})
		})
	}
}

// Unless ids show which rows are new, the search must find them without reading the table.
func TestSearchOfTheNewestRowsReadsFewPages(t *testing.T) {
	t.Parallel()
	partitioned := []fixture.Option{fixture.Partitioned()}
	for name, c := range map[string]struct {
		options []fixture.Option
		id      string
		after   checkpoint.AfterPublish
	}{
		"uuid ids":                {nil, "event_id", checkpoint.Mark},
		"uuid ids and partitions": {partitioned, "event_id", checkpoint.Mark},
		"delete and partitions":   {partitioned, "id", checkpoint.Delete},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, c.options...)
			f.Setenv("OUTBOX_COLUMN_ID", c.id)
			o, err := table.NewOutbox(f.DB.URL(), f.Config(t).Outbox, c.after, nil)
			if err != nil {
				t.Fatal(err)
			}

			info, err := o.Describe(t.Context(), f.DB.Connect(t))
			if err != nil {
				t.Fatal(err)
			}

			f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Order', n, repeat('x', 800) FROM generate_series(1, 5000) n; "+
				"ANALYZE outbox")
			f.DB.Exec(t, insertWith(1, "now(), '0001-01-01'")+insertIgnored+insertRestored+strings.Replace(insertIgnored, "'Order'", "'Other'", 1))
			info.Definition.Filter = "aggregate_type = 'Order'"

			var newest probe.Newest
			var pages int
			var sent strings.Builder
			fixture.Await(t, "the pages are counted", func() bool { // a backend resets these counts when it reports them
				conn := f.DB.Connect(t)
				conn.PgConn().Frontend().Trace(&sent, pgproto3.TracerOptions{})
				newest, err = probe.ReadNewest(t.Context(), conn, &o, info, probe.Newest{})
				fetched := "SELECT sum(pg_stat_get_xact_blocks_fetched(part)) FROM unnest(" + table.TreeSQL("$1::oid") + ") part"
				err = errors.Join(err, conn.QueryRow(t.Context(), fetched, info.TableOID).Scan(&pages))
				return err != nil || pages > 0
			})
			if err != nil || len(newest.NotPending) != 2 || !newest.ZeroTime || pages > 40 {
				t.Errorf("found %+v, after reading %d of more than 500 pages: %v", newest, pages, err)
			}
			if strings.Contains(sent.String(), "ROLLBACK") {
				t.Error("the search rolls back, which monitoring counts as a failed transaction")
			}
		})
	}
}

// Vacuum has freed space at the start of a partition, which is not the latest.
func TestSearchFindsNewRowsInFreedSpace(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	f.DB.Exec(t, `CREATE TABLE outbox (id uuid DEFAULT gen_random_uuid(), event_id uuid, aggregate_type text, aggregate_id text, event_type text,
			payload jsonb, created_at timestamptz DEFAULT now(), published_at timestamptz) PARTITION BY LIST (aggregate_type);
		CREATE TABLE orders PARTITION OF outbox FOR VALUES IN ('Order') WITH (fillfactor = 10, autovacuum_enabled = false);
		CREATE TABLE quiet PARTITION OF outbox DEFAULT WITH (fillfactor = 10, autovacuum_enabled = false);
		INSERT INTO outbox (aggregate_type, published_at) SELECT kind, now() FROM unnest('{Order,Other}'::text[]) kind, generate_series(1, 1500);
		DELETE FROM orders WHERE ctid < '(20,0)'`)
	o, err := table.NewOutbox(f.DB.URL(), f.Config(t).Outbox, checkpoint.Mark, nil)
	storetest.Must(t, err)
	conn := f.DB.Connect(t)
	info, err := o.Describe(t.Context(), conn)
	storetest.Must(t, err)

	await := func(before probe.Newest, inserts int64) (n probe.Newest) {
		fixture.Await(t, "the statistics show the inserts", func() bool {
			n, err = probe.ReadNewest(t.Context(), conn, &o, info, before)
			storetest.Must(t, err)
			return n.Inserts == inserts
		})
		return n
	}
	before := await(probe.Newest{}, 3000)
	fixture.Await(t, "vacuum frees the space", func() bool { // other transactions can delay that
		f.DB.Exec(t, "VACUUM (INDEX_CLEANUP ON) orders")
		return f.DB.Text(t, "SELECT pg_stat_get_dead_tuples('orders'::regclass)") == "0"
	})

	tx, err := f.DB.Connect(t).Begin(t.Context())
	storetest.Must(t, err)
	defer tx.Rollback(t.Context())

	f.DB.Exec(t, insertIgnored+insertIgnored+insertRestored)
	newest := await(before, 3003)
	if n := newest.AddedSince(before); n != 0 {
		t.Fatalf("the last pages have %d of the new rows", n)
	}

	_, err = tx.Exec(t.Context(), "LOCK quiet") // a visit of that partition would fail
	storetest.Must(t, err)
	storetest.Must(t, probe.ScanNewest(t.Context(), conn, &o, info, &newest, before, 0))
	storetest.Must(t, tx.Rollback(t.Context()))
	if n := newest.AddedSince(before); n != 2 {
		t.Errorf("the scan has found %d rows, want 2", n)
	}
	if n := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE "+o.UnsentSQL(info, newest.UnsentSince(before, 0))); n != "2" {
		t.Errorf("retention would keep %s rows, want 2", n)
	}
}

// pg_partman moves the rows in the transaction that creates their partition, and creates that in a subtransaction.
func TestRowsMovedOutOfTheDefaultPartitionAreNotIgnored(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	f.DB.Exec(t, `CREATE TABLE outbox (id bigserial, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text, aggregate_id text,
			event_type text, payload jsonb, created_at timestamptz NOT NULL DEFAULT now(), published_at timestamptz) PARTITION BY RANGE (created_at);
		CREATE TABLE outbox_default PARTITION OF outbox DEFAULT; CREATE INDEX ON outbox (id)`)
	f.Walrelay(t, 0, "migrate", "up")
	r := f.Relay(t).Ready(t)
	r.Await(t, "msg=streaming")
	f.DB.Exec(t, insertPending+insertPending)
	f.Events(t, 2)
	f.Settled(t)

	f.DB.Exec(t, `BEGIN; CREATE TEMP TABLE moved AS TABLE outbox_default; DELETE FROM outbox_default;
		SAVEPOINT s; CREATE TABLE outbox_now PARTITION OF outbox FOR VALUES FROM ('2020-01-01') TO (MAXVALUE); RELEASE s;
		INSERT INTO outbox TABLE moved; COMMIT`)
	f.DB.Exec(t, "ALTER TABLE outbox_now SET (fillfactor = 90)") // the stream describes the partition again
	f.DB.Exec(t, insertIgnored+insertPending)
	f.Events(t, 3)
	if n := r.Metric(t, ignoredTotal); n != 1 {
		t.Errorf("%v rows are counted as ignored, want only the new one", n)
	}
}
