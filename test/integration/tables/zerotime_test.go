package tables

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// An ORM inserts the zero value of a time that cannot be NULL. Npgsql writes that of .NET as -infinity.
func TestZeroTimeAsPublishedAt(t *testing.T) {
	const warning = "inserts rows with a zero time in published_at"
	insert := func(t *testing.T, f *fixture.Fixture, publishedAt string) {
		f.DB.Exec(t, fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, published_at) VALUES ('Order', '1', 'Created', %s)", publishedAt))
	}

	for name, zero := range map[string]string{"Go": "'0001-01-01 00:00:00+00'", ".NET": "'-infinity'"} {
		t.Run("streaming "+name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"))
			r := f.Relay(t).Ready(t)

			for _, deliberate := range []string{"now()", "'epoch'", "'infinity'", "NULL"} {
				insert(t, f, deliberate)
			}
			f.Events(t, 1)
			if strings.Contains(r.Log(), warning) {
				t.Error("the relay has warned of rows that have no zero time")
			}

			for _, at := range []string{zero, zero, "NULL"} {
				insert(t, f, at)
			}
			f.Events(t, 2)
			if n := strings.Count(r.Log(), warning); n != 1 {
				t.Errorf("%d warnings, want 1", n)
			}
		})
		t.Run("polling "+name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
			insert(t, f, zero)
			r := f.Binary(t).Ready(t)
			fixture.Await(t, "the relay has warned", func() bool { return strings.Contains(r.Log(), warning) })
			_, advice, _ := strings.Cut(r.Log(), "UPDATE ")
			advice, _, _ = strings.Cut(advice, ";")
			f.DB.Exec(t, "UPDATE "+strings.ReplaceAll(advice, `\"`, `"`))
			f.Events(t, 1)
		})
	}
}
