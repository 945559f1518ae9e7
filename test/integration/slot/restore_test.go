package slot

import (
	"bytes"
	"os/exec"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// restoreInPlace dumps the database, commits an event that only the slot retains, and restores the dump over the database.
func restoreInPlace(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	dump, err := exec.CommandContext(t.Context(), "pg_dump", "--clean", "--if-exists", f.DB.URL()).Output()
	if err != nil {
		harness.Skip(t, t.Name(), "it needs a pg_dump that supports the server: "+err.Error())
	}

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'lost', 'created', '{}')")
	psql := exec.CommandContext(t.Context(), "psql", "-X", "-v", "ON_ERROR_STOP=1", f.DB.URL())
	psql.Stdin = bytes.NewReader(dump)
	if out, err := psql.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
}

// The slot delivers a row of the dropped table. Its absence from the new table is no sign that the application deletes rows.
func TestDumpRestoredInPlace(t *testing.T) {
	t.Parallel()
	f := auto(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	r.Stop(t)
	restoreInPlace(t, f)
	r = f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	fixture.Commit(t, f.Writer(t), fixture.Order("new"))
	f.Settled(t)
	logcheck.Absent(t, r.Log(), "(not polling, because ")
}

// The relay must not skip the WAL by itself if it has the only copy of events, so doctor must show the way out.
func TestDumpRestoredInPlaceIfTheApplicationDeletesRows(t *testing.T) {
	t.Parallel()
	f := auto(t)
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'created', '{}'); DELETE FROM outbox")
	r.Await(t, "the application removes rows itself")
	r.Stop(t)
	restoreInPlace(t, f)
	fixture.Commit(t, f.Writer(t), fixture.Order("new"))
	fixture.Contains(t, strings.Join(strings.Fields(f.Walrelay(t, 1, "doctor")), " "), "permanently loses", "pg_drop_replication_slot")

	dropSlot(t, f)
	f.Relay(t)
	f.Settled(t)
}
