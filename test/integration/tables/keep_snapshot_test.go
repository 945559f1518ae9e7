package tables

import (
	"slices"
	"testing"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// crashAt kills a relay during its first write to walrelay_state that meets the condition. That
// write never commits.
func (o *keptOutbox) crashAt(command, condition string) {
	const sleeping = " FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
	o.exec("CREATE FUNCTION hang() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); END'",
		"CREATE TRIGGER hang BEFORE "+command+" ON walrelay_state FOR EACH ROW WHEN ("+condition+") EXECUTE FUNCTION hang()")
	relay := o.Binary(o.t)
	o.await("1", "SELECT count(*)"+sleeping)
	relay.Kill(o.t)
	o.exec("SELECT pg_terminate_backend(pid)"+sleeping, "DROP FUNCTION hang CASCADE")
}

func TestSnapshotSurvivesCrashes(t *testing.T) {
	each(t, func(t *testing.T, o *keptOutbox) {
		o.Setenv("POLLING_BATCH_ROWS", "700")
		o.exec(insertRange("a", valid, 1, 4500))

		// The initial snapshot stores the ids of the rows to publish in walrelay_state, in chunks.
		// Crash after the slot is created, before the ids commit.
		o.crashAt("INSERT", "new.shard = "+staterow.SecondChunk)
		// These rows are in both the next snapshot and the slot.
		o.exec(insertRange("a", valid, 4501, 4510))
		o.exec(insertRange("a", valid, 4511, 4511) + "DELETE FROM outbox WHERE payload = '4511'")

		// Crash after Kafka has the first batch of the second chunk, before that progress is stored.
		o.crashAt("UPDATE", "new.shard = "+staterow.SecondChunk)
		o.exec(insertRange("a", valid, 4512, 4520))
		relay := o.stream()
		o.Confirmed(t)
		relay.Stop(t)
		o.stream()
		o.exec(insertRange("a", valid, 4521, 4521))
		want := sequence(1, 4521)
		if o.delivery == "at-least-once" {
			want = slices.Concat(sequence(1, 2700), sequence(2001, 4521))
		}
		o.expect(want...)
	})
}

func TestNoSnapshotIfTheSlotExists(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.exec(insertRange("a", valid, 1, 2), "SELECT pg_create_logical_replication_slot('"+o.Slot+"', 'pgoutput')", insertRange("a", valid, 3, 3))
	o.stream()
	o.expect(3)
}

func TestSnapshotRefusesToMissRows(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", "bigint NOT NULL DEFAULT 1")
	o.exec(insertRange("a", valid, 1, 2), "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY")
	fixture.Contains(t, o.command(1, "doctor"), "BYPASSRLS")
	fixture.Contains(t, o.command(1, "run"), "BYPASSRLS")
	o.exec("ALTER ROLE " + o.Role() + " BYPASSRLS")
	fixture.Contains(t, o.command(1, "run"), "NULL or duplicate values")
	o.exec("UPDATE outbox SET id = payload::int")
	o.stream()
	o.expect(1, 2)
}

func TestSharedSlotIsReported(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.Setenv("REPLICATION_PUBLICATION", "shared")
	o.exec("CREATE SCHEMA billing; CREATE TABLE billing.events (LIKE outbox); CREATE TABLE orders (id int)",
		"CREATE PUBLICATION shared FOR TABLE outbox, billing.events, orders",
		"SELECT pg_create_logical_replication_slot('"+o.Slot+"', 'pgoutput')")
	fixture.Contains(t, o.command(0, "doctor"), "also includes billing.events:")
	fixture.Contains(t, o.stream().Log(), "also includes billing.events:")
}
