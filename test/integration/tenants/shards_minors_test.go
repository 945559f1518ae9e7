package tenants

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// On this release, a new slot can start inside an open transaction, and then lacks its event.
func TestReshardWaitsForOpenWriters(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	server := harness.Fresh(t, harness.Release("15.7"), harness.NoSync())
	f := fixture.New(t, fixture.On(server), fixture.Superuser(), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"))
	old := start(t, f, 1).await(t, "streaming")
	writer := f.DB.Connect(t)
	exec := func(sql string) {
		t.Helper()
		if _, err := writer.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}

	const rounds = 6 // it is a race, which the new slots lose about every second time
	for round := range rounds {
		count := 2 - round%2
		next := start(t, f, count)
		exec("BEGIN; INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'placed', '{}')")
		reshard := fixture.Command(t, f.Environ(), "reshard", fmt.Sprint(count))
		fixture.Await(t, "the command waits for the transaction, or has overlooked it", func() bool {
			return strings.Contains(reshard.Log(), "shard count changed") || f.DB.Text(t, `SELECT count(*) > 0 FROM pg_stat_activity
				WHERE wait_event = 'transactionid' OR query LIKE '/* walrelay:running */%'`) == "t"
		})

		exec("COMMIT")
		if reshard.Code(t) != 0 {
			t.Fatal(reshard.Log())
		}
		old.stop(t)
		old = next.await(t, "streaming")
	}

	verifyOnce(t, f, f.Rows(t))
}
