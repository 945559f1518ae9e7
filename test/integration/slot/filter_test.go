package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// In every mode, rows excluded by the publication's row filter are neither published nor marked
// until the filter admits them.
func TestRowFilterAppliesInEveryMode(t *testing.T) {
	t.Parallel()
	if harness.Postgres(t).Major < 15 {
		t.Skip("row filters came with PostgreSQL 15")
	}

	for _, mode := range []string{"auto", "wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
			filter := func(condition string) {
				f.DB.Exec(t, `ALTER PUBLICATION "`+f.Slot+`" SET TABLE outbox WHERE (`+condition+`)`)
			}

			write := func() {
				f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT k, k, 'placed', '{}' FROM unnest(array['internal', 'Order']) k")
			}

			marked := func(what, want string) {
				t.Helper()
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, want, "SELECT string_agg(aggregate_type, ' ' ORDER BY id) FROM outbox WHERE published_at IS "+what)
			}

			filter("aggregate_type <> 'internal'")
			write()
			r := f.Relay(t).Ready(t)
			marked("NOT NULL", "Order")
			write()
			marked("NOT NULL", "Order Order")
			marked("NULL", "internal internal")
			filter("aggregate_type <> 'nothing'")
			marked("NOT NULL", "internal Order internal Order")
			r.Stop(t)
			if n := len(f.Events(t, 4)); n != 4 {
				t.Errorf("%d records of 4 events", n)
			}
		})
	}
}

func TestRowFilterThatMatchesNothingIsReported(t *testing.T) {
	t.Parallel()
	if harness.Postgres(t).Major < 15 {
		t.Skip("row filters came with PostgreSQL 15")
	}

	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_MODE", mode))
			f.DB.Exec(t, `ALTER PUBLICATION "`+f.Slot+`" SET TABLE outbox WHERE (aggregate_type = 'order')`)
			b := f.Binary(t).Ready(t)

			fixture.Await(t, "the relay warns", func() bool {
				f.DB.Exec(t, insert(1))
				return strings.Contains(b.Log(), "row filter matches none of the new rows")
			})
			fixture.Contains(t, fmt.Sprint(b.Status(t).ToDo), "matches none of the new rows", "aggregate_type = 'order'")
		})
	}
}
