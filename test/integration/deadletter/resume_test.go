package deadletter

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// After a crash, the slot and walrelay_state can both point to an LSN before a dead letter that has
// since been published by a retry. The relay must not then resend an earlier event of that key, which
// would become the key's latest record.
func TestRetriedDeadLetterStaysNewest(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"))
	f.Relay(t).Ready(t).Stop(t)
	slot := f.DB.Text(t, "SELECT slot_name::text FROM pg_replication_slots WHERE database = current_database()")
	copySlot := func(from, to string) {
		f.DB.Exec(t, "SELECT pg_copy_logical_replication_slot('"+from+"', '"+to+"')")
	}
	copySlot(slot, slot+"_old")
	f.DB.Exec(t, "CREATE TABLE old_state AS TABLE walrelay_state")

	r := f.Relay(t).Ready(t)
	w := f.Writer(t)
	commit(t, w, event("a"), poison("a"))
	f.Settled(t)
	r.Stop(t)

	fixture.Await(t, "the slot is released", func() bool {
		return f.DB.Text(t, "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active") == "0"
	})

	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+slot+"')")
	copySlot(slot+"_old", slot)
	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+slot+"_old')")
	f.DB.Exec(t, "TRUNCATE walrelay_state")
	f.DB.Exec(t, "INSERT INTO walrelay_state TABLE old_state")
	f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL, letter_request = 'retry'")

	r = f.Relay(t).Ready(t)
	commit(t, w, event("b"))
	f.Settled(t)
	r.Stop(t)
	if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
		t.Errorf("%d events were published again after the dead letter", v.Duplicates)
	}
}
