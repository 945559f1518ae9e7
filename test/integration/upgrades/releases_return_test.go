package upgrades

import (
	"fmt"
	"testing"

	"walrelay/test/integration/fixture"
)

// A leader has published rows that it cannot mark, and is cut off. A relay of the other release takes over, and is killed.
// If that one has read the table, it may have stopped halfway through a key, so the first must publish the rows again.
func TestFormerLeaderReturnsAfterAnotherRelease(t *testing.T) {
	t.Parallel()
	for _, programs := range [][2]program{{current, latestRelease}, {latestRelease, current}} {
		for _, modes := range [][2]string{{"wal", "wal"}, {"wal", "polling"}, {"polling", "wal"}, {"polling", "polling"}} {
			first := &replica{program: programs[0], mode: modes[0]}
			second := &replica{program: programs[1], mode: modes[1]}
			t.Run(fmt.Sprintf("%v and %v", first, second), func(t *testing.T) {
				t.Parallel()
				testReturn(t, first, second)
			})
		}
	}
}

func testReturn(t *testing.T, first, second *replica) {
	const rows = 3
	f := newTable(t, latestRelease, "wal", "at-least-once")

	// A trigger imitates the locks, because an open transaction would block new slots in the other tests.
	f.DB.Exec(t, `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE lock_not_available; END';
		CREATE TRIGGER refuse BEFORE UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION refuse()`)
	w := f.Writer(t)
	first.start(t, f)
	fixture.Await(t, first.String()+" is the leader", first.reachedItsMode)

	for range rows {
		fixture.Commit(t, w, fixture.Order("a"))
	}
	f.Events(t, rows)

	first.process.Pause(t)
	f.DB.Exec(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'walrelay' AND datname = current_database()")
	second.start(t, f)
	fixture.Await(t, second.String()+" takes over", second.hasLed)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Events(t, rows+1)
	second.process.Kill(t)

	first.process.Continue(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Events(t, rows+2)

	f.DB.Exec(t, "DROP TRIGGER refuse ON outbox")
	f.Settled(t)
	first.process.Stop(t)
	if v := f.Verify(t, w.Committed()); (first.mode == "polling" || second.mode == "polling") && v.Duplicates < 2*rows+1 {
		t.Errorf("%d duplicates, want at least %d: each relay must resend what the other has left unmarked", v.Duplicates, 2*rows+1)
	}
}
