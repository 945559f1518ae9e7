package table

import (
	"fmt"
	"testing"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/test/harness"
)

func uuidOutbox() Outbox {
	return Outbox{Table: outbox.Table{Schema: "public", Name: "outbox"}, AfterPublish: checkpoint.Mark,
		Columns: outbox.Columns{ID: "id", EventID: "id", CreatedAt: "created_at", PublishedAt: "published_at"}}
}

// The count at the first start reads no more rows than its limit, with or without an index that orders them.
func TestCountPendingIsBounded(t *testing.T) {
	const limit = 100
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), created_at timestamptz, published_at timestamptz);
		INSERT INTO outbox (created_at) SELECT '2020-01-01Z'::timestamptz + n * interval '1 s' FROM generate_series(0, 4999) n`)

	box := uuidOutbox()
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
		n, age, err := box.CountPending(t.Context(), conn, info, limit)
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

// Only many rows that predate the order column, and have few distinct times, need sorting.
func TestHasUnsortedRows(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, fmt.Sprintf(`CREATE TABLE outbox (id uuid DEFAULT gen_random_uuid(), n int, at timestamptz, published_at timestamptz);
		INSERT INTO outbox (n, at) SELECT n, now() + n * interval '1 ms' FROM generate_series(1, %d) n`, UnsortedSample))

	box := uuidOutbox()
	conn := db.Connect(t)
	expect := func(when string, want bool) {
		t.Helper()
		info, err := box.Describe(t.Context(), conn)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := box.HasUnsortedRows(t.Context(), conn, info); got != want || err != nil {
			t.Errorf("%s: got %v and %v, want %v", when, got, err, want)
		}
	}

	expect("before the migration", false)
	db.Exec(t, "ALTER TABLE outbox ADD walrelay_order bigint DEFAULT 0")
	expect("after the migration", true)

	box.Columns.CreatedAt = "at"
	expect("with distinct times", false)
	db.Exec(t, "UPDATE outbox SET at = now() + interval '1 h' WHERE n > 100")
	expect("with equal times after distinct ones", true)

	box.Columns.CreatedAt = "created_at"
	db.Exec(t, "UPDATE outbox SET published_at = now() WHERE n = 1")
	expect("with fewer rows", false)
}
