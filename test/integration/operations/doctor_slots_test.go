package operations

import (
	"os"
	"path/filepath"
	"testing"

	"walrelay/test/integration/fixture"
)

// slotPrints runs walrelay slot and checks its exit code and that its output contains all pieces.
func slotPrints(t *testing.T, f *fixture.Fixture, code int, pieces []string, args ...string) {
	t.Helper()
	fixture.Contains(t, f.Walrelay(t, code, append([]string{"slot"}, args...)...), pieces...)
}

// Creating, advancing and dropping a slot manually loses no event.
func TestManualSlotCommands(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_SWEEP_INTERVAL", "1s"))
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("1"))

	slotPrints(t, f, 2, []string{"1 unpublished row", "add --yes"}, "create")
	slotPrints(t, f, 0, []string{"1 unpublished row", "publishes them after newer events", "is created"}, "create", "--yes")
	slotPrints(t, f, 1, []string{"already exists"}, "create", "--yes")
	fixture.Commit(t, w, fixture.Order("2"))
	slotPrints(t, f, 0, []string{"has 2 unpublished rows, which would no longer be streamed", "begins at"}, "advance", "--yes")
	slotPrints(t, f, 1, []string{"cannot move backwards"}, "advance", "--to", "0/1", "--yes")
	relay := f.Binary(t).Ready(t)
	f.Events(t, 2)
	awaitReader(t, f)

	slotPrints(t, f, 1, []string{"is in use by walrelay", "stop the relay first"}, "advance", "--yes")
	relay.Stop(t)
	f.Settled(t)
	slotPrints(t, f, 0, []string{"Every row of", "is dropped"}, "drop", "--yes")
	slotPrints(t, f, 1, []string{"does not exist"}, "drop", "--yes")
}

// Slot creation waits for open write transactions beyond the usual lock timeout.
func TestSlotWaitsForWriters(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	app := f.DB.Connect(t)
	if _, err := app.Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()"); err != nil {
		t.Fatal(err)
	}

	created := make(chan struct{})
	go func() {
		defer close(created)
		slotPrints(t, f, 0, []string{"is created"}, "create", "--yes")
	}()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "true", `SELECT EXISTS (SELECT FROM pg_stat_activity
		WHERE datname = current_database() AND query LIKE 'SELECT pg_create_%' AND state = 'active' AND clock_timestamp() - query_start > interval '3 s')::text`)
	if _, err := app.Exec(t.Context(), "COMMIT"); err != nil {
		t.Error(err)
	}
	<-created
}

// Dropping an active slot, or another program's slot, prints a warning first.
func TestDropSlotInUse(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "auto"), fixture.Set("REPLICATION_RETRY_INTERVAL", "1s"))
	relay := f.Binary(t).Ready(t)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("1"))
	f.Events(t, 1)
	awaitReader(t, f)

	slotPrints(t, f, 2, []string{"It is IN USE: walrelay at ", "add --yes"}, "drop")
	slotPrints(t, f, 0, []string{"It is IN USE", "is dropped"}, "drop", "--yes")
	fixture.Commit(t, w, fixture.Order("2"))
	f.Events(t, 2)
	relay.Stop(t)

	other := f.Slot + "_other"
	f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+other+"', 'test_decoding')")
	slotPrints(t, f, 2, []string{"It is NOT THE SLOT OF THIS RELAY", "with plugin test_decoding"}, "drop", other)
	slotPrints(t, f, 0, []string{other, "test_decoding"}, "list")
	slotPrints(t, f, 0, []string{"is dropped"}, "drop", other, "--yes")
}

// awaitReader waits until a relay streams from the slot. The active flag is not enough, because it
// is also set while the slot is being created.
func awaitReader(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t,
		"true", `SELECT EXISTS (SELECT FROM pg_replication_slots s JOIN pg_stat_replication r ON r.pid = s.active_pid
		WHERE s.slot_name = '`+f.Slot+`' AND r.state = 'streaming')::text`)
}

// programs returns a directory with walrelay and stand-ins for the Kafka tools.
func programs(t *testing.T) string {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}

	folder := t.TempDir()
	for name, program := range map[string]string{"walrelay": fixture.Build(t), "kafka-topics.sh": self, "kafka-configs.sh": self, "kafka-acls.sh": self} {
		if err := os.Symlink(program, filepath.Join(folder, name)); err != nil {
			t.Fatal(err)
		}
	}
	return folder
}
