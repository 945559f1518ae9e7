package slot

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

func TestRowsWrittenUnderATemporaryName(t *testing.T) {
	t.Parallel()
	f := withoutSweep(t, "keep")
	r := streaming(t, f)
	f.DB.Exec(t, insert(1)+"ALTER TABLE outbox RENAME TO events;"+strings.Replace(insert(2), "outbox", "events", 1)+
		"ALTER TABLE events RENAME TO outbox;"+insert(3))
	expect(t, f, "1 2 3")
	expectNoGap(t, r)
}

func TestTableThatLeavesAnIndirectPublication(t *testing.T) {
	t.Parallel()
	const eachPartition = "DO $$DECLARE p regclass; BEGIN FOR p IN SELECT relid FROM pg_partition_tree('outbox') " +
		"WHERE isleaf LOOP EXECUTE format('ALTER TABLE %%s SET %s', p); END LOOP; END$$;"
	type change struct{ target, sql string }
	changes := map[string]change{
		"unlogged":           {"ALL TABLES", "ALTER TABLE outbox SET UNLOGGED;" + insert(1) + "ALTER TABLE outbox SET LOGGED"},
		"unlogged partition": {"TABLE outbox", fmt.Sprintf(eachPartition, "UNLOGGED") + insert(1) + fmt.Sprintf(eachPartition, "LOGGED")},
	}
	if harness.Postgres(t).Major >= 15 {
		changes["other schema"] = change{"TABLES IN SCHEMA public", "CREATE SCHEMA other; ALTER TABLE outbox SET SCHEMA other;" +
			strings.Replace(insert(1), "outbox", "other.outbox", 1) + "ALTER TABLE other.outbox SET SCHEMA public"}
	}

	for name, c := range changes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			options := []fixture.Option{fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_SWEEP_INTERVAL", "0s")}
			if name == "unlogged partition" {
				options = append(options, fixture.Partitioned())
			}

			f := auto(t, options...)
			alterPublication(t, f, "DROP PUBLICATION {p}; CREATE PUBLICATION {p} FOR "+c.target+" WITH (publish = 'insert', publish_via_partition_root)")
			stop(t, f, streaming(t, f))
			f.DB.Exec(t, "TRUNCATE outbox")
			f.DB.Exec(t, "VACUUM FULL outbox")
			r := streaming(t, f)
			expectNoGap(t, r)
			stop(t, f, r)

			f.DB.Exec(t, c.sql)
			r = streaming(t, f)
			expect(t, f, "1")
			expectGap(t, r, "publication", "table")
		})
	}
}

func TestInheritedSlotWithInterruptedPublication(t *testing.T) {
	t.Parallel()
	f := withoutSweep(t, "keep")
	f.DB.Exec(t, "SELECT pg_create_logical_replication_slot('"+f.Slot+"', 'pgoutput')")
	alterPublication(t, f, "ALTER PUBLICATION {p} DROP TABLE outbox;"+insert(1)+"ALTER PUBLICATION {p} ADD TABLE outbox")
	fixture.Contains(t, streaming(t, f).Log(), "unverified WAL range: the publication")
}

func TestSlotAdvancedDuringAPause(t *testing.T) {
	t.Parallel()
	f := withoutSweep(t, "keep")
	stop(t, f, streaming(t, f))
	f.Walrelay(t, 0, "pause")
	r := f.Relay(t)
	fixture.Await(t, "the relay is paused", func() bool { return r.Status().Phase == "paused" })

	f.DB.Exec(t, insert(1))
	f.DB.Exec(t, "SELECT pg_replication_slot_advance('"+f.Slot+"', pg_current_wal_lsn())")
	f.DB.Exec(t, insert(2))
	f.Walrelay(t, 0, "resume")
	expect(t, f, "2")
	expectGap(t, r, "slot_moved", "incomplete")
}

func TestSlotAdvancedWhileTheStateIsLocked(t *testing.T) {
	t.Parallel()
	// The open transaction would block the creation of other tests' slots on a shared server.
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_SWEEP_INTERVAL", "0s"))
	stop(t, f, streaming(t, f))
	locker := f.DB.Connect(t)
	if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM walrelay_state FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	for n := 1; n <= 2; n++ { // the relay's own progress is not a gap
		r := streaming(t, f)
		f.DB.Exec(t, insert(n))
		f.Settled(t)
		r.Await(t, "walrelay_state is locked")
		expectNoGap(t, r)
		r.Stop(t)
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", `SELECT NOT active AND confirmed_flush_lsn <= until_lsn
			FROM pg_replication_slots, walrelay_state WHERE slot_name = '`+f.Slot+"' AND shard = "+staterow.SlotRecord)
	}

	f.DB.Exec(t, insert(3)+insert(4))
	f.DB.Exec(t, "SELECT pg_replication_slot_advance('"+f.Slot+"', pg_current_wal_lsn())")
	f.DB.Exec(t, insert(5))
	r := f.Relay(t)
	r.Await(t, "WAL gap")
	if _, err := locker.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	expect(t, f, "1 1 2 3 4 5") // the first relay could store no progress, so the second one resent its event
	expectGap(t, r, "slot_moved", "table")
}

// An earlier release stored the slot record in a spare row while its usual row was locked.
func TestSpareSlotRecordIsRead(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("RELAY_MODE", "wal"))
	r := streaming(t, f)
	f.DB.Exec(t, insert(1))
	f.Confirmed(t)

	stop(t, f, r)
	f.DB.Exec(t, `INSERT INTO walrelay_state (outbox, shard, table_oid, system_id, snapshot, until_lsn)
		SELECT outbox, `+staterow.FirstSpare+`, table_oid, system_id, snapshot, until_lsn FROM walrelay_state WHERE shard = `+staterow.SlotRecord+`;
		UPDATE walrelay_state SET until_lsn = '0/1' WHERE shard = `+staterow.SlotRecord)
	r = streaming(t, f)
	f.DB.Exec(t, insert(2))
	expect(t, f, "1 2")
	expectNoGap(t, r)
}

func TestProgressIsStoredOnceTheStateIsUnlocked(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("RELAY_MODE", "wal"))
	stop(t, f, streaming(t, f))
	locker := f.DB.Connect(t)
	if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM walrelay_state FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	streaming(t, f)
	if _, err := locker.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	before := f.DB.Text(t, "SELECT pg_current_wal_lsn()::text")
	f.DB.Exec(t, insert(1))
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT until_lsn > '"+before+"' FROM walrelay_state WHERE shard = "+staterow.Progress)
	expect(t, f, "1")
}

func TestExactlyOnceAcrossARestartWhilePolling(t *testing.T) {
	t.Parallel()
	f := auto(t, fixture.Set("RELAY_DELIVERY", "exactly-once"))
	role := f.UseRelayRole(t)
	stop(t, f, streaming(t, f))
	f.DB.Exec(t, "ALTER ROLE "+role+" NOREPLICATION")
	r := f.Relay(t)

	for n := 1; n <= 3; n++ { // separate batches: the checkpoint record lists only the last
		f.DB.Exec(t, insert(n))
		f.Settled(t)
	}
	r.Stop(t)
	f.DB.Exec(t, "DELETE FROM outbox;"+transient(4)+"ALTER ROLE "+role+" REPLICATION")
	streaming(t, f)
	expect(t, f, "1 2 3 4")
}
