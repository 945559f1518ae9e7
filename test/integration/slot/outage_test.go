package slot

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// expectRecreated drops the slot and waits until the relay has created another.
func expectRecreated(t *testing.T, f *fixture.Fixture, r *fixture.Relay) {
	t.Helper()
	before := strings.Count(r.Log(), "slot created")
	dropSlot(t, f)
	fixture.Await(t, "the slot is recreated", func() bool { return strings.Count(r.Log(), "slot created") > before })
}

func awaitPayload(t *testing.T, f *fixture.Fixture, payload string) {
	t.Helper()
	for n := 1; string(f.Events(t, n)[n-1].Value) != payload; n++ {
	}
}

func TestSlotIsRecreatedDuringKafkaOutage(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		mode, after, delivery string
		inFlight              bool
	}{
		{"auto", "mark", "at-least-once", true},
		{"wal", "keep", "at-least-once", true},
		{"wal", "mark", "exactly-once", true},
		// In this case the next session cannot start until it has read its checkpoint from Kafka.
		{"wal", "keep", "exactly-once", false},
	} {
		t.Run(c.after+"/"+c.delivery, func(t *testing.T) {
			t.Parallel()
			f := auto(t, fixture.Set("RELAY_MODE", c.mode), fixture.Set("RELAY_AFTER_PUBLISH", c.after), fixture.Set("RELAY_DELIVERY", c.delivery))
			kafka := harness.NewProxy(t)
			r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
			awaitMode(t, r, "wal")

			f.DB.Exec(t, transient(1))
			f.Confirmed(t)
			kafka.Pause()
			defer kafka.Resume()
			if c.inFlight {
				f.DB.Exec(t, transient(2))
				fixture.Await(t, "the event is in flight", func() bool { return r.Status().InFlight > 0 })
			}
			expectRecreated(t, f, r)
			expectGap(t, r, "slot_gone", "incomplete")
			if !c.inFlight {
				r.Await(t, "WAL gap closed")
			}
			expectRecreated(t, f, r)

			f.DB.Exec(t, transient(3))
			kafka.Resume()
			awaitPayload(t, f, "3")
		})
	}
}

func TestSlotIsRecreatedWhilePaused(t *testing.T) {
	t.Parallel()
	f := auto(t)
	r := streaming(t, f)
	f.DB.Exec(t, transient(1))
	f.Confirmed(t)

	run := func(command string) {
		if b := fixture.Command(t, f.Environ(), command); b.Code(t) != 0 {
			t.Fatalf("walrelay %s failed: %s", command, b.Log())
		}
	}

	run("pause")
	expectRecreated(t, f, r)
	r.Await(t, "pending rows that the slot lacks")
	// Drop the slot again, now that the paused relay has fallen back to polling.
	expectRecreated(t, f, r)
	f.DB.Exec(t, transient(2))
	run("resume")
	expect(t, f, "1 2")
}

func TestDiskGuardRunsBetweenSessions(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	kafka := harness.NewProxy(t)
	r := f.Relay(t, f.KafkaThrough(kafka)).Ready(t)
	awaitMode(t, r, "wal")

	f.DB.Exec(t, insert(1))
	f.Settled(t)
	kafka.Pause()
	defer kafka.Resume()

	f.DB.Exec(t, insert(2))
	fixture.Await(t, "the event is in flight", func() bool { return r.Status().InFlight > 0 })
	f.DB.Exec(t, "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots")
	r.Await(t, "waiting for kafka")

	f.DB.Exec(t, insert(3))
	fill(t, f, 90)
	r.Await(t, "WAL gap")
	kafka.Resume()
	expect(t, f, "1 2 3")
	expectGap(t, r, "retained_wal", "table")
}
