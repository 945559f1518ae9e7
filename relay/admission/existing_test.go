package admission

import (
	"log/slog"
	"os"
	"testing"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/table"
	"walrelay/test/harness"
	"walrelay/test/storetest"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// The count at the first start reads no more rows than its limit, with or without an index that orders them.
func TestCountPendingIsBounded(t *testing.T) {
	const limit = 100
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), created_at timestamptz, published_at timestamptz);
		INSERT INTO outbox (created_at) SELECT '2020-01-01Z'::timestamptz + n * interval '1 s' FROM generate_series(0, 4999) n`)

	box := table.Outbox{Table: outbox.Table{Schema: "public", Name: "outbox"}, AfterPublish: checkpoint.Mark,
		Columns: outbox.Columns{ID: "id", EventID: "id", CreatedAt: "created_at", PublishedAt: "published_at"}}
	for _, step := range []struct{ name, ddl, age string }{
		{"no index", "ANALYZE outbox", "the oldest from 2020-01-01T00:00:00Z or earlier"},
		{"equal orders", "ALTER TABLE outbox ADD walrelay_order bigint DEFAULT 0; CREATE INDEX ON outbox (walrelay_order) WHERE published_at IS NULL",
			"the oldest from 2020-01-01T00:00:00Z"},
		{"published rows first", `ALTER TABLE outbox DROP walrelay_order; UPDATE outbox SET published_at = now();
			INSERT INTO outbox (created_at) SELECT '2021-01-01Z'::timestamptz + random() * interval '0.9 s' FROM generate_series(1, 5000);
			CREATE INDEX ON outbox (created_at) WHERE published_at IS NULL; ANALYZE outbox`, "the oldest from 2021-01-01T00:00:00Z"},
	} {
		db.Exec(t, step.ddl)
		conn := db.Connect(t)
		info, err := box.Describe(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}

		if _, err := conn.Exec(t.Context(), "BEGIN"); err != nil { // the counters of a transaction are not delayed
			t.Fatal(err)
		}
		n, age, err := countPending(t.Context(), conn, &box, info, limit)
		if err != nil || n != limit || age != step.age {
			t.Errorf("%s: got %d, %q, %v; want %d, %q", step.name, n, age, err, limit, step.age)
		}

		var read int
		err = conn.QueryRow(t.Context(), "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_xact_user_tables WHERE relname = 'outbox'").Scan(&read)
		if err != nil || read > 2*limit {
			t.Errorf("%s: %d rows were read to count %d (%v)", step.name, read, limit, err)
		}
		conn.Close(t.Context())
	}
}

// markSQL tells the rows that a statement has marked from those that were marked before.
const markSQL = "SELECT id || CASE WHEN published_at IS NULL THEN '' WHEN published_at = 'epoch' THEN '-' ELSE '+' END FROM outbox ORDER BY id"

// inPartitions gives rows 1 and 2 the same ctid.
const inPartitions = `CREATE TABLE outbox (id bigint PRIMARY KEY, event_id uuid NOT NULL DEFAULT gen_random_uuid(), aggregate_type text,
		aggregate_id text, event_type text, payload jsonb, published_at timestamptz) PARTITION BY LIST (id);
	CREATE TABLE first PARTITION OF outbox FOR VALUES IN (1);
	CREATE TABLE others PARTITION OF outbox DEFAULT`

func TestSkippingExistingRows(t *testing.T) {
	r := storetest.New(t, inPartitions)
	r.Info.Definition.Filter = "id <> 5"
	fill := func(t *testing.T) {
		r.Exec(t, "TRUNCATE outbox; INSERT INTO outbox (id, published_at) SELECT n, CASE n WHEN 4 THEN 'epoch'::timestamptz END FROM generate_series(1, 6) n")
	}

	// skipAfter makes a change that the UPDATE sees, but not the earlier search for pending rows.
	skipAfter := func(t *testing.T, change string) error {
		fill(t)
		o := *r.Outbox
		o.OID = r.Info.TableOID
		tx, err := r.Conn.Begin(t.Context())
		storetest.Must(t, err)
		defer tx.Rollback(t.Context())
		_, err = tx.Exec(t.Context(), change)
		storetest.Must(t, err)

		if err := skipPending(t.Context(), r.Conn, &o, r.Info, slog.New(slog.DiscardHandler)); err != nil {
			return err
		}
		return tx.Commit(t.Context())
	}

	t.Run("existing rows", func(t *testing.T) {
		storetest.Must(t, skipAfter(t, `INSERT INTO public.outbox (id) VALUES (7);
			UPDATE public.outbox SET published_at = CASE id WHEN 3 THEN 'epoch'::timestamptz END WHERE id IN (3, 4)`))
		r.Expect(t, markSQL, "1+ 2+ 3- 4 5 6+ 7")
	})

	t.Run("another tenant gets the name", func(t *testing.T) {
		storetest.ExpectGuard(t, "skipPending", skipAfter(t, `ALTER SCHEMA public RENAME TO former; CREATE SCHEMA public;
			CREATE TABLE public.outbox AS TABLE former.outbox`))
	})
}
