package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const crashReason = "PostgreSQL has crashed 3 times with the stream at"

// crashAtTheSameWAL returns a relay that has stopped streaming after crashes. Event 1 follows the WAL at which they occur.
func crashAtTheSameWAL(t *testing.T, mode string) (f *fixture.Fixture, r *fixture.Relay, resume func()) {
	t.Helper()
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync(), harness.Setting("max_prepared_transactions", "1"))
	f = auto(t, fixture.On(server), fixture.Set("RELAY_MODE", mode))
	r = streaming(t, f)
	resume = f.DB.StallWalsendersDurably(t)
	f.DB.Exec(t, insert(1))

	const stalled = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'walsender' AND wait_event_type = 'Lock'"
	waits := func() bool { return strings.Contains(r.Log(), crashReason) }
	for crashes := 0; !waits(); crashes++ {
		if crashes == 10 { // a stream that gets further restarts the count
			t.Fatalf("the relay still streams after %d crashes", crashes)
		}
		if err := server.Control().Restart(t.Context(), localdev.Immediate); err != nil {
			t.Fatal(err)
		}

		fixture.Await(t, "the relay streams or waits", func() bool {
			return waits() || (f.DB.Text(t, stalled) == "1" && r.Status().Phase == "streaming")
		})
	}

	fixture.Await(t, "the status has the reason", func() bool {
		s := r.Status()
		return strings.Contains(fmt.Sprint(s.ToDo, s.Reason), crashReason)
	})
	fixture.Contains(t, r.Log(), "may be the cause", "events whose rows were deleted wait in the slot")
	return f, r, resume
}

func TestRelayPollsInsteadOfCrashingTheServerAgain(t *testing.T) {
	f, r, resume := crashAtTheSameWAL(t, "auto")
	awaitMode(t, r, "polling")
	expect(t, f, "1")

	resume()
	f.DB.Exec(t, "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_flush_lsn()) FROM pg_replication_slots")
	awaitMode(t, r, "wal")
	f.DB.Exec(t, insert(2))
	expect(t, f, "1 2")
}

func TestRelayThatCannotPollWaitsAfterCrashes(t *testing.T) {
	f, r, resume := crashAtTheSameWAL(t, "wal")
	resume()

	sessions := r.Reconnects(t)
	fixture.Await(t, "another session has ended", func() bool { return r.Reconnects(t) > sessions })
	if pending := f.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL"); pending != "1" {
		t.Errorf("%s rows are pending, want 1", pending)
	}

	f.DB.Exec(t, "SELECT pg_replication_slot_advance(slot_name, pg_current_wal_flush_lsn()) FROM pg_replication_slots")
	expect(t, f, "1")
	awaitMode(t, r, "wal")
}

// Without walrelay_state, a session first decodes the WAL to find its position, so the crashes end no stream.
func TestSearchForThePositionDoesNotCrashTheServerAgain(t *testing.T) {
	t.Parallel()
	harness.Only(t, harness.Long)
	server := harness.Fresh(t, harness.NoSync(), harness.Setting("max_prepared_transactions", "1"))
	f := auto(t, fixture.On(server), fixture.Set("RELAY_DELIVERY", "exactly-once"))
	f.DB.Exec(t, "REVOKE ALL ON walrelay_state FROM "+f.UseRelayRole(t))
	crash := func() {
		if err := server.Control().Restart(t.Context(), localdev.Immediate); err != nil {
			t.Fatal(err)
		}
	}

	first := streaming(t, f)
	name := f.DB.Text(t, "SELECT slot_name FROM pg_replication_slots")
	f.DB.Exec(t, fmt.Sprintf("SELECT pg_copy_logical_replication_slot('%s', 'earlier')", name))
	for n := range 3 {
		f.DB.Exec(t, insert(n))
		f.Confirmed(t)
	}
	f.DB.StallWalsendersDurably(t)
	first.Stop(t)

	// A crash moves the slot back, unless PostgreSQL has just saved it.
	crash()
	f.DB.Exec(t, fmt.Sprintf("SELECT pg_drop_replication_slot('%[1]s'), pg_copy_logical_replication_slot('earlier', '%[1]s')", name))

	r := f.Relay(t)
	waits := func() bool { return strings.Contains(r.Log(), crashReason) }
	decodes := func() bool {
		return f.DB.Text(t, "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE '%last-note%'") != "0"
	}
	for range 3 {
		fixture.Await(t, "the relay decodes the WAL", decodes)
		crash()
	}

	fixture.Await(t, "the relay waits or decodes", func() bool { return waits() || decodes() })
	sessions := r.Reconnects(t)
	fixture.Await(t, "another session has ended", func() bool {
		if decodes() {
			t.Fatal("the relay decodes the WAL after three crashes")
		}
		return r.Reconnects(t) > sessions
	})
}

func TestRelayStreamsIfItCannotCheckForACrash(t *testing.T) {
	t.Parallel()
	f := auto(t)
	f.DB.Exec(t, "REVOKE SELECT ON pg_stat_archiver FROM PUBLIC")
	r := streaming(t, f)
	f.DB.Exec(t, "SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE database = current_database()")
	r.Await(t, "cannot check whether PostgreSQL has crashed")

	awaitMode(t, r, "wal")
	f.DB.Exec(t, insert(1))
	expect(t, f, "1")
}
