package upgrades

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// The release 0.5.0 is killed during or after a bypass of its stalled walsender. The slot still holds the
// rows that it has published from the table, and only walrelay_state tells its successor to skip them.
func TestBypassOfTheFifthRelease(t *testing.T) {
	t.Parallel()
	const sleeping = "FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
	server := harness.Fresh(t, harness.NoSync()) // a stall delays new slots, so the cases also run one at a time
	for _, phase := range []string{"copying", "streaming"} {
		t.Run(phase, func(t *testing.T) {
			f := newTable(t, releases[5], "auto", "at-least-once", fixture.On(server))
			await := func(sql string) { t.Helper(); f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", sql) }
			w := f.Writer(t)
			write := func() { fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"), fixture.Order("a")) }
			r := succession{f: f}
			r.begin(t, releases[5]).Ready(t)
			const walsender = "FROM pg_stat_replication r JOIN pg_replication_slots s ON s.active_pid = r.pid WHERE s.database = current_database()"
			await("SELECT EXISTS (SELECT " + walsender + " AND r.state <> 'startup') AND EXISTS (SELECT FROM walrelay_state WHERE phase = 'streaming')")

			write()
			f.Settled(t)
			f.Confirmed(t)

			resume := f.DB.StallWalsenders(t)
			before := f.DB.Text(t, "SELECT coalesce(snapshot, '') FROM walrelay_state WHERE shard = "+staterow.Phase)
			if phase == "copying" {
				f.DB.Exec(t, `CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(60); RETURN new; END $$;
					CREATE TRIGGER hang BEFORE UPDATE ON walrelay_state FOR EACH ROW WHEN (old.phase = 'copying' AND new.phase = 'streaming') EXECUTE FUNCTION hang()`)
			}

			write()
			f.Settled(t)
			if phase == "copying" {
				await("SELECT EXISTS (SELECT " + sleeping + ")")
			} else {
				await("SELECT phase = 'streaming' AND snapshot <> '" + before + "' FROM walrelay_state WHERE shard = " + staterow.Phase)
			}

			r.runs.Kill(t) // not r.kill, which would excuse duplicates
			f.DB.Exec(t, "SELECT pg_terminate_backend(pid) "+sleeping)
			f.DB.Exec(t, "SELECT pg_terminate_backend(pid) "+walsender) // while it waits for a lock, it does not notice the disconnect
			f.DB.Exec(t, "DROP TRIGGER IF EXISTS hang ON walrelay_state")
			resume()
			if got := f.DB.Text(t, "SELECT phase FROM walrelay_state WHERE shard = "+staterow.Phase); got != phase {
				t.Fatalf("phase is %q, want %q", got, phase)
			}

			write()
			r.begin(t, current).Ready(t)
			write()
			f.Settled(t)
			f.Confirmed(t)
			r.end(t, w.Committed())
		})
	}
}
