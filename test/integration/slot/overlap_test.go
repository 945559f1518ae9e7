package slot

import (
	"strconv"
	"testing"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// The slot delivers rows that an earlier relay has published by polling. The relay must recognize and
// skip them without running one query per row.
func TestPolledRowsAreLookedUpInBatches(t *testing.T) {
	t.Parallel()
	const rows = 3000
	f := auto(t)
	stop(t, f, streaming(t, f))
	f.DB.Exec(t,
		"INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) SELECT 'Order', n, 'placed', '0' FROM generate_series(1, "+strconv.Itoa(rows)+") n")

	// Simulate a relay that has published all rows by polling.
	f.DB.Exec(t, "UPDATE outbox SET published_at = now()")
	f.DB.Exec(t, "UPDATE walrelay_state SET phase = 'polling' WHERE shard = "+staterow.Phase)
	f.DB.Exec(t, transient(1))

	r := f.Relay(t)
	expect(t, f, "1")
	stop(t, f, r)
	fixture.Await(t, "the relay's backends have exited and reported their statistics", func() bool {
		return f.DB.Text(t, "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name LIKE 'walrelay%'") == "0"
	})

	scans, err := strconv.Atoi(f.DB.Text(t, "SELECT seq_scan + idx_scan FROM pg_stat_user_tables WHERE relname = 'outbox'"))
	if err != nil || scans > rows/10 {
		t.Errorf("%d scans for %d rows (%v)", scans, rows, err)
	}
}
