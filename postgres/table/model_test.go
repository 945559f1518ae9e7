package table

import (
	"os"
	"testing"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/test/harness"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

// The settle statement may be forced to look rows up by id only if a non-partial B-tree or hash
// index starts with that column. Otherwise each lookup would scan the table.
func TestLookupByIDRequiresIndex(t *testing.T) {
	db := harness.Postgres(t).Database(t)
	db.Exec(t, `CREATE TABLE outbox (id bigint, event_id uuid UNIQUE, published_at timestamptz)`)
	box := Outbox{Table: outbox.Table{Schema: "public", Name: "outbox"}, AfterPublish: checkpoint.Mark,
		Columns: outbox.Columns{ID: "id", EventID: "event_id", PublishedAt: "published_at"}}

	for _, step := range []struct {
		ddl          string
		want, ranges bool
	}{
		{"SELECT 'the event ids have an index, and the row ids none'", false, false},
		{"CREATE INDEX ON outbox USING brin (id)", false, false},
		{"CREATE INDEX ON outbox (id) WHERE published_at IS NULL", false, false},
		{"CREATE INDEX ON outbox (event_id, id)", false, false},
		{"CREATE INDEX ON outbox USING hash (id)", true, false},
		{"CREATE INDEX ON outbox (id, event_id)", true, true},
	} {
		db.Exec(t, step.ddl)
		v, err := box.Describe(t.Context(), db.Connect(t))
		if err != nil {
			t.Fatal(err)
		}
		if got := box.SettleTarget(v); got.ByID != step.want || (got.MinRangeRows > 0) != step.ranges {
			t.Errorf("after %s: ByID is %t, and MinRangeRows %d", step.ddl, got.ByID, got.MinRangeRows)
		}
	}
}
