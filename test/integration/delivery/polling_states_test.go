package delivery

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// A status column works with every integer id type, in both modes.
func TestIntegersWithAStatus(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"smallint", "integer", "bigint"} {
		for _, mode := range []string{"polling", "wal"} {
			t.Run(kind+" "+mode, func(t *testing.T) {
				t.Parallel()
				f := fixture.New(t, fixture.Set("RELAY_MODE", mode), fixture.Set("OUTBOX_PENDING", "status=NEW"), fixture.Set("OUTBOX_PUBLISHED", "status=SENT"))
				f.DB.Exec(t, "ALTER TABLE outbox ALTER id TYPE "+kind+", ADD status text NOT NULL DEFAULT 'NEW'")
				r := f.Relay(t).Ready(t)
				f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', 'k', 'created', '{}' FROM generate_series(1, 5)")
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "5", "SELECT count(*) FROM outbox WHERE status = 'SENT' AND published_at IS NOT NULL")
				f.Events(t, 5)
				r.Stop(t)
			})
		}
	}
}
