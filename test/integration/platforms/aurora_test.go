package platforms

import (
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// imitateAurora makes the fixture's database behave as Aurora does without rds.logical_replication:
// wal_level is replica, and the functions that return a WAL position fail.
func imitateAurora(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	f.DB.Exec(t, `ALTER FUNCTION pg_catalog.current_setting(text) RENAME TO original_setting;
		CREATE FUNCTION pg_catalog.current_setting(text) RETURNS text STABLE LANGUAGE sql
		AS $$ SELECT CASE $1 WHEN 'wal_level' THEN 'replica' ELSE pg_catalog.original_setting($1) END $$`)
	for _, name := range []string{"pg_current_wal_lsn", "pg_current_wal_insert_lsn", "pg_current_wal_flush_lsn"} {
		failFunction(t, f, name+"()", "pg_lsn")
	}
}

// failFunction replaces a built-in function in the fixture's database with one that fails.
func failFunction(t *testing.T, f *fixture.Fixture, signature, result string) {
	t.Helper()
	name, _, _ := strings.Cut(signature, "(")
	f.DB.Exec(t, "ALTER FUNCTION pg_catalog."+signature+" RENAME TO original_"+name+"; CREATE FUNCTION pg_catalog."+signature+" RETURNS "+result+
		" LANGUAGE plpgsql AS $$ BEGIN RAISE object_not_in_prerequisite_state USING MESSAGE = 'function disabled'; END $$")
}

func TestPollingNeedsNoWALPosition(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync()) // other tests' slots could not exist on such a server
	for name, settings := range map[string][]fixture.Option{
		"auto":         {fixture.Set("RELAY_MODE", "auto")},
		"exactly-once": {fixture.Set("RELAY_MODE", "auto"), fixture.Set("RELAY_DELIVERY", "exactly-once")},
		"shards":       {fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_SHARDS", "2")},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, append(settings, fixture.On(server), fixture.Set("POLLING_INTERVAL", "50ms"))...)
			imitateAurora(t, f)
			w := f.Writer(t)
			poison := fixture.Order("poison")
			poison.Topic = "not a topic"
			for n, events := range [][]oracle.Event{{poison, fixture.Order("1")}, {fixture.Order("2")}} { // the second start finds a dead letter
				b := f.Binary(t).Ready(t)
				fixture.Commit(t, w, events...)
				f.Events(t, n+1)
				f.Settled(t)
				b.Stop(t)
				if strings.Contains(b.Log(), "function disabled") {
					t.Errorf("the relay asked for a WAL position:\n%s", b.Log())
				}
			}

			succeeds(t, f, "slot list")
			if all := f.Doctor(t); slices.ContainsFunc(all, func(c fixture.Finding) bool { return strings.Contains(c.Text, "function disabled") }) {
				t.Errorf("doctor asked for a WAL position: %+v", all)
			}
		})
	}
}

// A relay that has streamed continues by polling after logical replication is disabled.
func TestLogicalReplicationIsDisabled(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "auto"), fixture.Set("POLLING_INTERVAL", "50ms"))
	b := f.Binary(t).Ready(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*) FROM walrelay_state WHERE shard = "+staterow.Phase+" AND phase = 'streaming'")

	w := f.Writer(t)
	poison := fixture.Order("poison")
	poison.Topic = "not a topic"
	fixture.Commit(t, w, poison, fixture.Order("1"))
	f.Settled(t)

	b.Pause(t) // the changes appear at once, as after a restart of the server
	f.DB.Exec(t, "SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'walrelay'")
	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")
	imitateAurora(t, f)
	b.Continue(t)
	fixture.Commit(t, w, fixture.Order("2"))
	f.Events(t, 2)
	f.Settled(t)
	b.Stop(t)
}

func TestFailedSlotCheckDoesNotStopPolling(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+f.Slot+"', 'pgoutput')") // without one there is nothing to check
	failFunction(t, f, "pg_current_wal_lsn()", "pg_lsn")
	fixture.Commit(t, f.Writer(t), fixture.Order("1"))
	r := f.Relay(t)
	r.Await(t, "cannot check whether a replication slot retains WAL")
	f.Events(t, 1)
	f.Settled(t)
	r.Stop(t)
}
