package deadletter

import (
	"fmt"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestLockedRowIsNamed(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("RELAY_MODE", "wal"))
	f.UseRelayRole(t)
	f.Binary(t).Ready(t).Stop(t)
	commit(t, f.Writer(t), event("a"), poison("a"), event("b"))
	holder := f.DB.Connect(t)
	run := func(sql string) {
		if _, err := holder.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	const lock = "SELECT FROM outbox WHERE id = 1 FOR UPDATE"

	run(lock)
	run("BEGIN; INSERT INTO outbox (aggregate_type, aggregate_id, event_type) VALUES ('Order', 'c', 'Created')")
	if found := finding(t, f, "row locks"); found.Status != "" {
		t.Errorf("a former lock and an open writer are reported: %+v", found)
	}

	run("SAVEPOINT s; " + lock + "; RELEASE s")
	found := finding(t, f, "row locks")
	fixture.Contains(t, found.Text, "row 1 is locked by an unknown transaction")
	runFix(t, f, found)

	run("ROLLBACK; BEGIN; " + lock)
	r := f.Binary(t).Ready(t)
	f.Events(t, 2)
	found = finding(t, f, "row locks")
	fixture.Contains(t, found.Text, fmt.Sprintf("pid %d ", holder.PgConn().PID()))
	r.Terminate(t)
	r.Code(t)
	fixture.Contains(t, r.Log(), "stopping while a row is locked")

	runFix(t, f, found)
	f.Binary(t)
	f.Settled(t)
}

// Before the cutover, a polling worker locks pending rows as a matter of course.
func TestRowsOfAnotherPublisherAreNotProbed(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	commit(t, f.Writer(t), event("a"))
	if _, err := f.DB.Connect(t).Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE SKIP LOCKED"); err != nil {
		t.Fatal(err)
	}
	if found := finding(t, f, "row locks"); found.Status != "" {
		t.Errorf("doctor reports %+v", found)
	}
}

// The relay is embedded and takes no samples, like one with HTTP_ADDR=off.
func TestLockedRowIsLoggedWithoutMonitoring(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())))
	f.Relay(t).Ready(t).Stop(t)
	commit(t, f.Writer(t), event("a"))
	holder := f.DB.Connect(t)
	if _, err := holder.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	r := f.Relay(t).Ready(t)
	f.Events(t, 1)
	time.Sleep(time.Minute) // a shorter lock is not reported
	r.Await(t, fmt.Sprintf("pg_terminate_backend(%d)", holder.PgConn().PID()))
	awaitText(t, f, "0", "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '/* walrelay:row-lock */%'")
}
