package migrations

import (
	"strings"
	"testing"

	"walrelay/test/harness"
)

func TestHOTLayout(t *testing.T) {
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		db := server.Database(t)
		conn := db.Connect(t)
		o := defaults(t)
		for _, o.HOT = range []bool{true, true, false} {
			if steps, err := Up(t.Context(), conn, o); err != nil || steps[0].State != Applied {
				t.Fatalf("HOT=%v: got %v, %v", o.HOT, steps, err)
			}
		}

		db.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) "+
			"SELECT 'a', 'b', 'c', to_jsonb(repeat('x', n % 500)) FROM generate_series(1, 2000) n")
		if n := db.Text(t, "UPDATE outbox SET published_at = now(); SELECT pg_stat_get_xact_tuples_hot_updated('outbox'::regclass)"); n != "2000" {
			t.Errorf("%s of 2000 updates were HOT", n)
		}

		db.Exec(t, "CREATE INDEX ON outbox (id) WHERE published_at IS NULL")
		o.HOT = true
		if _, err := Up(t.Context(), conn, o); err == nil || !strings.Contains(err.Error(), "exists without the HOT layout") {
			t.Errorf("with a partial index: got %v", err)
		}

		o.Partitioned = true
		if _, err := All(o); err == nil || !strings.Contains(err.Error(), "--partitioned") {
			t.Errorf("with partitions: got %v", err)
		}
	})
}
