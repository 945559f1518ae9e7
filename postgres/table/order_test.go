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
