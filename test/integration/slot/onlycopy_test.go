package slot

import (
	"strings"
	"sync"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/postgres/slot"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The slot passes its limit during a pause, and again under a relay that has never seen a deleted row itself.
func TestDiskGuardKeepsEventsWhoseRowsAreDeleted(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	f.UseRelayRole(t)

	command := func(args ...string) string {
		b := fixture.Command(t, f.Environ(), args...)
		b.Code(t)
		return b.Log()
	}

	const event, kept = "BEGIN;" + insertOrder + "DELETE FROM outbox; COMMIT", "the relay keeps the slot, because the application deletes rows"
	r := f.Relay(t).Ready(t)
	var monitoring sync.WaitGroup
	monitoring.Go(func() { r.Monitor(t.Context()) })
	t.Cleanup(monitoring.Wait)

	awaitMode(t, r, "wal")
	f.DB.Exec(t, event)
	r.Await(t, "the application removes rows itself")

	command("pause")
	f.DB.Exec(t, event)
	fill(t, f, 70)
	r.Await(t, kept)
	fixture.Await(t, "the alert's metric is set", func() bool {
		s := r.Status()
		return s.Slot != nil && s.LagSeconds != nil && r.Metric(t, "walrelay_slot_over_limit") == 1 // absent until the slot is sampled
	})
	if room := r.Status().BytesUntilDrop; room != nil {
		t.Errorf("the status announces a drop after %d bytes", *room)
	}
	r.Stop(t)

	fixture.Contains(t, findings(t, f, "slot"), "permanently loses the unpublished events")
	fixture.Contains(t, command("slot", "drop"), "they are LOST permanently")
	f.Setenv("RELAY_MODE", "polling")

	for _, advice := range []string{findings(t, f, "slot"), command("status")} {
		if strings.Contains(advice, "slot drop") || !strings.Contains(advice, "set RELAY_MODE=wal") {
			t.Errorf("with RELAY_MODE=polling, the advice is:\n%s", advice)
		}
	}
	f.Setenv("RELAY_MODE", "auto")

	next := f.Relay(t)
	next.Await(t, kept)
	command("resume")
	f.Events(t, 2)
}

// An operator deletes one pending row while no relay runs.
func TestDisabledDiskGuardIsReported(t *testing.T) {
	t.Parallel()
	f := auto(t)
	expectNoWarning := func(situation string) {
		t.Helper()
		if warning := findings(t, f, "disk guard"); warning != "" {
			t.Errorf("%s, doctor reports %s", situation, warning)
		}
	}

	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "wal")
	r.Stop(t)
	expectNoWarning("before a deletion")

	f.DB.Exec(t, insertOrder+"DELETE FROM outbox")
	r = f.Relay(t).Ready(t)
	r.Await(t, "the disk guard and the fallback to polling are off for seven days")
	r.Stop(t)
	fixture.Contains(t, findings(t, f, "disk guard"), "warn is off", "seven days", "max_slot_wal_keep_size")

	f.Setenv("RELAY_MODE", "wal")
	expectNoWarning("with RELAY_MODE=wal")
	f.Setenv("RELAY_MODE", "auto")
	f.Setenv("RELAY_AFTER_PUBLISH", "keep")
	expectNoWarning("with keep")
}

// With keep, the slot is the only record of what is unpublished, so the fix must not be to drop it.
func TestKeepRefusesHiddenTablesOfItsOwn(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"))
	role := f.UseRelayRole(t)
	f.Relay(t).Ready(t).Stop(t)
	f.DB.Exec(t, insertOrder+"ALTER TABLE outbox ENABLE ROW LEVEL SECURITY") // which does not affect the stream

	for _, table := range []string{"walrelay_state", "outbox_dead_letter"} {
		f.DB.Exec(t, "ALTER TABLE "+table+" ENABLE ROW LEVEL SECURITY")
		fixture.Contains(t, findings(t, f, "row security"), "fail hides rows of table public."+table)
		err := f.Relay(t).Wait(t)
		if err == nil || !strings.Contains(err.Error(), "CREATE POLICY") || strings.Contains(err.Error(), "slot drop") {
			t.Fatalf("the relay exited with %v", err)
		}
		f.DB.Exec(t, "CREATE POLICY walrelay ON "+table+" TO "+role+" USING (true)")
	}
	f.Relay(t)
	f.Events(t, 1)
}

func TestDiskGuardKeepsDeletedRowsThatNoRelayHasSeen(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, insert(1)+transient(2)+insert(3))
	fill(t, f, 70)

	r := f.Relay(t)
	expect(t, f, "1 2 3")
	fixture.Contains(t, r.Log(), "has the only copy of an event")
}

func TestSlotThatCannotBeSearchedDrainsOnceKafkaReturns(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	f.UseRelayRole(t)
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, "REVOKE EXECUTE ON FUNCTION pg_logical_slot_peek_binary_changes FROM PUBLIC")
	f.DB.Exec(t, insert(1)+transient(2)+insert(3))
	f.DB.Exec(t, "SELECT pg_stat_reset()") // as after a crash, the statistics show no delete
	fill(t, f, 70)

	kafka := harness.NewProxy(t)
	kafka.Pause()
	r := f.Relay(t, f.KafkaThrough(kafka))
	r.Await(t, "the slot is kept, because it cannot be searched")
	fixture.Contains(t, r.Log(), "permission denied", "walrelay slot drop")
	fixture.Contains(t, findings(t, f, "disk guard"), "could not search the slot")

	kafka.Resume()
	expect(t, f, "1 2 3")
	f.Confirmed(t)
	if log := r.Log(); strings.Contains(log, "slot dropped") || strings.Contains(log, "polling instead") {
		t.Errorf("the relay has not just streamed from its slot:\n%s", log)
	}
}

// The search fails at the same WAL as the stream. The stream must still skip that.
func TestSlotOverItsLimitSkipsWALOlderThanThePublication(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, `DROP PUBLICATION "`+f.Slot+`"`)
	f.DB.Exec(t, insert(1))
	fill(t, f, 70)
	f.DB.Exec(t, `CREATE PUBLICATION "`+f.Slot+`" FOR TABLE outbox WITH (publish = 'insert', publish_via_partition_root = true)`)

	r := f.Relay(t)
	r.Await(t, "PostgreSQL cannot decode the WAL before")
	f.DB.Exec(t, insert(2))
	expect(t, f, "1 2")
	if strings.Contains(r.Log(), "for seven days") {
		t.Errorf("the disk guard is off:\n%s", r.Log())
	}
}

// The role is in effect by SET ROLE, and only the login role may use slots.
func TestSlotIsSearchedInParts(t *testing.T) {
	t.Parallel()
	f := auto(t)
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, "ALTER PUBLICATION "+f.Slot+" SET (publish = 'insert, update')") // the updates count towards the limit
	for n := range 10 {
		f.DB.Exec(t, insert(n)+"UPDATE outbox SET topic = NULL")
	}
	end, err := pglogrepl.ParseLSN(f.DB.Text(t, "SELECT pg_current_wal_lsn()"))
	if err != nil {
		t.Fatal(err)
	}

	conn := f.DB.Connect(t)
	if _, err := conn.Exec(t.Context(), "SET ROLE pg_read_all_data"); err != nil {
		t.Fatal(err)
	}
	const slots = "SELECT string_agg(slot_name || confirmed_flush_lsn::text, ' ') FROM pg_replication_slots WHERE database = current_database()"
	before := f.DB.Text(t, slots)

	inserts := make(map[string]bool)
	parts := 0
	add := func(message []byte) error {
		if message[0] == 'I' {
			inserts[string(message)] = true
		}
		return nil
	}
	manager := slot.Manager{Names: slot.NewNames(f.Slot, f.Slot)}
	err = manager.PeekInParts(t.Context(), conn, end, 10, add, func() error { parts++; return nil })
	if err != nil || len(inserts) != 10 || parts < 5 {
		t.Errorf("found %d of 10 inserts in %d parts: %v", len(inserts), parts, err)
	}
	if after := f.DB.Text(t, slots); after != before {
		t.Errorf("the slots were %s, and are now %s", before, after)
	}
}

// The table has many marks, so its statistics do not show the delete either.
func TestDiskGuardSearchesToTheEnd(t *testing.T) {
	t.Parallel()
	harness.Only(t, harness.Long)
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("REPLICATION_MAX_RETAINED_WAL", "64MiB"))
	r := streaming(t, f)
	f.DB.Exec(t, strings.Repeat(insert(1), 100))
	f.Settled(t)
	stop(t, f, r)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT 'Import', n, 'loaded' FROM generate_series(1, 310000) n")
	f.DB.Exec(t, transient(2))
	fill(t, f, 20)

	f.Relay(t).Await(t, "has the only copy of an event")
}

func TestFallbackThatMissesDeletedRowsIsNotReady(t *testing.T) {
	t.Parallel()
	f := auto(t)
	f.DB.Exec(t, "ALTER ROLE "+f.UseRelayRole(t)+" NOREPLICATION")
	r := f.Relay(t).Ready(t)
	awaitMode(t, r, "polling")

	fixture.Await(t, "the relay is not ready", func() bool {
		f.DB.Exec(t, transient(1))
		return strings.Contains(r.Status().Reason, "deletes rows before a poll reads them")
	})
	if r.Metric(t, "walrelay_fallback_misses_rows") != 1 {
		t.Error("no metric shows the loss")
	}
}
