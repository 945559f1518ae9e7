package delivery

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// If the slot is invalidated while no relay runs, the next one reports it with a fix that works.
func TestSlotLostWhileRelayIsDown(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(smallWAL(t)))
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	fixture.Commit(t, w, order("a"))
	f.Settled(t)
	r.Stop(t)
	fixture.Commit(t, w, order("b"))
	loseSlot(t, f)

	// With RELAY_MODE=auto, nobody would have to act.
	doctor := fixture.Command(t, append(f.Environ(), "RELAY_MODE=auto"), "doctor")
	if code := doctor.Code(t); code != 0 {
		t.Errorf("doctor exits with code %d:\n%s", code, doctor.Log())
	}
	fixture.Contains(t, doctor.Log(), `ok    slot          note: slot "`+f.Slot+`" is lost`)

	mode := refusal(t, f.Relay(t).Wait(t), `slot "`+f.Slot+`" is lost`, f.Slot)
	fixture.Contains(t, mode.Remedy, "SELECT pg_catalog.pg_drop_replication_slot('"+f.Slot+"')", `"published_at" IS NULL`)
	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")

	// The missed row is published from the table.
	r = f.Relay(t).Ready(t)
	fixture.Commit(t, w, order("c"))
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// Invalidating an active slot looks like pg_terminate_backend (57P01). Only the next session finds
// the cause.
func TestSlotLostUnderTheStream(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.On(smallWAL(t)))
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	unmarkable(t, f)
	fixture.Commit(t, w, order("a"))

	// The event reaches Kafka, but its row cannot be marked, so the slot does not advance.
	f.Events(t, 1)
	loseSlot(t, f)
	refusal(t, r.Wait(t), `slot "`+f.Slot+`" is lost`)
	fixture.Contains(t, r.Log(), "reason=postgres_57P01")
}

// smallWAL starts a server with the minimum max_slot_wal_keep_size.
func smallWAL(t *testing.T) *harness.Server {
	t.Helper()
	return harness.Fresh(t, harness.NoSync(), harness.Setting("max_slot_wal_keep_size", "1MB"),
		harness.Setting("min_wal_size", "32MB"), harness.Setting("max_wal_size", "32MB"))
}

// loseSlot writes WAL until the slot is lost.
func loseSlot(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	fixture.Await(t, "the slot is lost", func() bool {
		f.DB.Exec(t, "SELECT pg_logical_emit_message(false, 'fill', repeat('x', 1000000))")
		f.DB.Exec(t, "SELECT pg_switch_wal()")
		f.DB.Exec(t, "CHECKPOINT")
		return f.DB.Text(t, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'") == "lost"
	})
}
