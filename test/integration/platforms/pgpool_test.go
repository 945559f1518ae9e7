package platforms

import (
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"

	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// Pgpool-II holds back a stream, and detaches a server on which a backend is terminated. The relay therefore opens no
// stream through it, and nothing terminates another relay's walsender.
func TestPgpool(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"))
	direct := f.Binary(t).Ready(t)
	walsenderSQL := "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '" + f.Slot + "' AND active"
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", walsenderSQL)

	through(f, harness.Pgpool(t, server(t, f)))
	doctorReports := func(status string) {
		t.Helper()
		findings := f.Doctor(t)
		if !slices.ContainsFunc(findings, func(f fixture.Finding) bool { return f.Status == status && strings.Contains(f.Text, "Pgpool-II") }) {
			t.Errorf("doctor does not %s: %+v", status, findings)
		}
	}
	doctorReports("fail")

	db, err := postgres.ParseURL(f.Config(t).Database.URL)
	if err != nil {
		t.Fatal(err)
	}

	conn, err := postgres.Connect(t.Context(), db, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())

	pid, _ := strconv.Atoi(f.DB.Text(t, "SELECT active_pid FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'"))
	for _, err := range []error{
		slot.Terminate(t.Context(), conn, f.Slot, int32(pid)),
		slot.Apply(t.Context(), conn, slog.New(slog.DiscardHandler), slot.Change{Slot: f.Slot, Force: true}),
	} {
		if err == nil || !strings.Contains(err.Error(), "could make Pgpool-II detach the server") {
			t.Errorf("ending the walsender: %v", err)
		}
	}

	direct.Stop(t)
	if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), "Pgpool-II") {
		t.Errorf("with RELAY_MODE=wal, the relay exited with %v", err)
	}

	f.Setenv("RELAY_MODE", "auto")
	doctorReports("warn")
	r := f.Relay(t)
	r.Await(t, "Pgpool-II")

	committed := oracle.Load{Rows: 1, Until: 10}.Run(t.Context(), t, f.DB, f.Table)
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, committed); v.Duplicates > 0 || strings.Contains(r.Log(), "msg=streaming") {
		t.Errorf("%d duplicates:\n%s", v.Duplicates, r.Log())
	}
}
