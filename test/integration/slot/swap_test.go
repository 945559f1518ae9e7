package slot

import (
	"bytes"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

const (
	swapWarning              = "the database was replaced"
	formerDeadLettersWarning = "the former database had dead letters"
)

// swapDatabase restores a dump into a new database, and gives that the name of the fixture's. It returns the former database.
func swapDatabase(t *testing.T, f *fixture.Fixture, dumpOptions ...string) *harness.Database {
	t.Helper()
	dump, err := exec.CommandContext(t.Context(), "pg_dump", append(dumpOptions, f.DB.URL())...).Output()
	if err != nil {
		harness.Skip(t, t.Name(), "it needs a pg_dump that supports the server: "+err.Error())
	}

	admin := &harness.Database{Server: f.DB.Server, Name: "postgres"}
	admin.Exec(t, "CREATE DATABASE restored")
	psql := exec.CommandContext(t.Context(), "psql", "-X", "-v", "ON_ERROR_STOP=1", f.DB.Server.URL("restored"))
	psql.Stdin = bytes.NewReader(dump)
	if out, err := psql.CombinedOutput(); err != nil {
		t.Fatalf("psql: %v\n%s", err, out)
	}

	admin.Exec(t, "ALTER DATABASE "+f.DB.Name+" ALLOW_CONNECTIONS false")
	admin.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datname = '"+f.DB.Name+"'")
	admin.Exec(t, "ALTER DATABASE "+f.DB.Name+" RENAME TO former; ALTER DATABASE restored RENAME TO "+f.DB.Name+"; ALTER DATABASE former ALLOW_CONNECTIONS true")
	return &harness.Database{Server: f.DB.Server, Name: "former"}
}

// beforeSwap returns a relay that has published event 1 from the default slot of a private server.
func beforeSwap(t *testing.T) (*fixture.Fixture, *fixture.Relay) {
	t.Helper()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Superuser(), fixture.Set("REPLICATION_SLOT", "walrelay"))
	r := streaming(t, f)
	f.DB.Exec(t, insert(1))
	f.Settled(t)
	return f, r
}

func TestDatabaseSwappedUnderARunningRelay(t *testing.T) {
	t.Parallel()
	f, r := beforeSwap(t)
	former := swapDatabase(t, f)
	f.DB.Exec(t, insert(2))
	f.Settled(t)
	awaitMode(t, r, "wal")
	expect(t, f, "1 2")

	logcheck.Absent(t, r.Log(), "table was dropped")
	logcheck.Absent(t, r.Log(), formerDeadLettersWarning)
	if warnings, drops := logcheck.Count(t, r.Log(), swapWarning), r.Metric(t, "walrelay_tables_dropped_total"); warnings != 1 || drops != 0 {
		t.Errorf("%d warnings of the swap and %v dropped tables, want 1 and 0", warnings, drops)
	}

	// The next session reports a real drop in the new database.
	f.DB.Exec(t, "DROP TABLE outbox_dead_letter")
	f.DB.Exec(t, "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots")
	r.Await(t, "the dead-letter table was dropped")
	r.Stop(t)

	for range 18 { // 16 MiB segments
		f.DB.Text(t, "SELECT pg_logical_emit_message(false, 'test', ''); SELECT pg_switch_wal()")
	}
	findings := f.Doctor(t)
	i := slices.IndexFunc(findings, func(f fixture.Finding) bool { return f.Check == "other slots" && f.Status == "warn" })
	if i < 0 {
		t.Fatalf("doctor does not report the former slot: %+v", findings)
	}
	fixture.Contains(t, findings[i].Text, `"walrelay"`, `database "former"`, "may only be paused")

	// The manual's command drops the former slot, and leaves the new one.
	if code := fixture.Command(t, append(f.Environ(), "DATABASE_URL="+former.URL()), "slot", "drop", "--yes").Code(t); code != 0 {
		t.Fatalf("slot drop exited with %d", code)
	}
	const databases = "SELECT string_agg(database, ' ') FROM pg_replication_slots"
	if got := f.DB.Text(t, databases); got != f.DB.Name {
		t.Errorf("the slots are in %q, want only %s", got, f.DB.Name)
	}

	// Doctor's command does so from the new database.
	former.Exec(t, "SELECT pg_create_logical_replication_slot('walrelay', 'pgoutput')")
	advice := findings[i].Fix[len(findings[i].Fix)-1].Text
	f.Walrelay(t, 0, append(strings.Fields(advice)[1:], "--yes")...)
	if got := f.DB.Text(t, databases); got != f.DB.Name {
		t.Errorf("after %s, the slots are in %q, want only %s", advice, got, f.DB.Name)
	}
}

func TestSwappedDatabaseLacksATable(t *testing.T) {
	t.Parallel()
	f, r := beforeSwap(t)
	swapDatabase(t, f, "--exclude-table=outbox_dead_letter*")
	r.Await(t, "the dead-letter table was dropped")
	fixture.Contains(t, r.Log(), swapWarning)
	if drops := r.Metric(t, "walrelay_tables_dropped_total"); drops != 1 {
		t.Errorf("%v tables are counted as dropped, want 1", drops)
	}
}

// The row is marked as published in the copy too, so only an audit finds its event.
func TestSwappedDatabaseLacksTheDeadLetters(t *testing.T) {
	t.Parallel()
	f, r := beforeSwap(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, topic) VALUES ('Order', '2', 'Created', 'bad topic')")
	f.Settled(t)

	swapDatabase(t, f, "--exclude-table-data=outbox_dead_letter")
	r.Await(t, formerDeadLettersWarning)
	fixture.Contains(t, r.Log(), "rows=1", "walrelay audit")
	if drops := r.Metric(t, "walrelay_tables_dropped_total"); drops != 0 {
		t.Errorf("%v tables are counted as dropped, want 0", drops)
	}
}
