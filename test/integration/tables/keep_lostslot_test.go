package tables

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// loseSlot runs a relay that skips the rows up to 0 and publishes row 1, stops it, and drops its slot.
func (o *keptOutbox) loseSlot() {
	o.t.Helper()
	o.Setenv("RELAY_EXISTING_ROWS", "skip")
	o.exec(insertRange("old", valid, -4, 0))
	relay := o.stream()
	o.exec(insertRange("a", valid, 1, 1))
	o.expect(1)
	o.AwaitHorizon(o.t, "SELECT 0")
	relay.Stop(o.t)
	o.command(0, "slot", "drop", "--yes")
}

func TestSlotRecover(t *testing.T) {
	each(t, func(t *testing.T, o *keptOutbox) {
		o.loseSlot()
		o.exec(insertRange("a", valid, 2, 2500)) // more than a chunk
		fixture.Contains(t, o.command(1, "doctor"), "walrelay slot recover")
		fixture.Contains(t, o.command(1, "run"), "walrelay slot recover") // recreates the slot
		o.exec(insertRange("a", valid, 2501, 2502))
		fixture.Contains(t, o.command(2, "slot", "recover"), "2501  missing")
		fixture.Contains(t, o.command(0, "slot", "recover", "--yes"), "publishes 2501 rows")

		o.command(0, "slot", "drop", "--yes") // before the list is published
		o.exec(insertRange("a", valid, 2503, 2503))
		fixture.Contains(t, o.command(0, "slot", "recover", "--yes"), "publishes 2502 rows")

		o.exec(insertRange("a", valid, 2504, 2504))
		relay := o.stream()
		o.expect(sequence(1, 2504)...)
		fixture.Contains(t, o.command(0, "slot", "recover", "--yes"), "no gap")
		if s := relay.Status(t); s.Gap != nil && s.Gap.Recovery != "table" || strings.Contains(o.command(0, "doctor"), "may be missing") {
			t.Errorf("the gap is still reported: %+v", s.Gap)
		}
	})
}

func TestAuditRightAfterTheLoss(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.exec("ALTER TABLE outbox ALTER created_at SET DEFAULT now()")
	o.loseSlot()
	o.exec("DELETE FROM outbox WHERE aggregate_id = 'old'", insertRange("a", valid, 2, 4))
	report := o.command(1, "audit")
	fixture.Contains(t, report, "3  MISSING")
	fixture.Contains(t, report, "walrelay slot recover")
}

// A row that Kafka may have deleted is published only on request, unless the new slot holds it.
func TestUndecidedRows(t *testing.T) {
	for action, want := range map[string][]int{"publish": {1, 2, 3, 4}, "skip": {1, 3, 4}} {
		t.Run(action, func(t *testing.T) {
			o := newKeptOutbox(t, "at-least-once", uuidKey)
			o.loseSlot()
			admin := kadm.NewClient(o.Kafka.Client(t))
			retention := "1000000000"
			var offsets kadm.Offsets
			offsets.AddOffset(o.topic, 0, 1, -1)
			if _, err := admin.DeleteRecords(t.Context(), offsets); err != nil {
				t.Fatal(err)
			}
			if _, err := admin.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "retention.bytes", Value: &retention}}, o.topic); err != nil {
				t.Fatal(err)
			}

			o.exec("DELETE FROM outbox WHERE payload = '1'", insertRange("a", valid, 2, 2))
			o.command(1, "run")
			o.exec("BEGIN; SAVEPOINT s; " + insertRange("a", valid, 3, 3) + " COMMIT")
			fixture.Await(t, "the retention applies", func() bool {
				command := fixture.Command(t, o.Environ(), "slot", "recover")
				return command.Code(t) == 1 && strings.Contains(command.Log(), "2 expired: the retention")
			})
			fixture.Contains(t, o.command(1, "slot", "recover", "--yes"), "--undecided publish")

			o.command(0, "slot", "recover", "--yes", "--undecided", action)
			o.stream()
			o.exec(insertRange("a", valid, 4, 4))
			o.expect(want...)
		})
	}
}

// An earlier release has stored no horizon, so an absent row may be one that it has skipped.
func TestSlotRecoverWithoutHorizon(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", serialKey)
	o.loseSlot()
	o.exec("UPDATE walrelay_state SET snapshot = left(snapshot, -28) WHERE shard = "+staterow.SlotRecord, insertRange("a", valid, 2, 2))
	fixture.Contains(t, o.command(1, "slot", "recover", "--yes"), "6 unsent: they never reached their topic")
}

// The stored settings decide, so the command also works with those that are to follow keep.
func TestSlotRecoverWithSettingsForMark(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", serialKey)
	o.loseSlot()
	o.exec("ALTER TABLE outbox ADD published_at timestamptz", insertRange("a", valid, 2, 2))
	for name, value := range map[string]string{"RELAY_AFTER_PUBLISH": "mark", "RELAY_KEEP_DEAD_LETTERS": "false", "OUTBOX_COLUMN_PUBLISHED_AT": "published_at"} {
		o.Setenv(name, value)
	}
	fixture.Contains(t, o.command(0, "slot", "recover", "--yes"), "publishes 1 row")
}

func TestSlotRecoverKeepsDeadLetters(t *testing.T) {
	o := newKeptOutbox(t, "exactly-once", uuidKey)
	relay := o.stream()
	o.exec(insertRange("a", invalidTopic, 8, 8), insertRange("b", valid, 1, 1))
	o.awaitDeadLetters("8 poison")
	o.expect(1)
	relay.Stop(t)
	o.command(0, "slot", "drop", "--yes")
	o.exec(insertRange("c", invalidTopic, 9, 9), insertRange("b", valid, 2, 2))
	fixture.Contains(t, o.command(0, "slot", "recover", "--yes", "--undecided", "publish"), "publishes 2 rows")

	o.stream()
	o.expect(1, 2)
	o.awaitDeadLetters("8 poison, 9 poison")
}

func TestSlotRecoverWithShards(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", serialKey)
	o.Setenv("RELAY_SHARDS", "2")
	o.Setenv("DATABASE_URL", o.DB.URL()) // the owner creates the publications of the shards
	o.command(0, "migrate", "up")
	relay := o.stream()
	o.await("2", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active")
	o.await("2", "SELECT count(*) FROM walrelay_state WHERE shard = "+staterow.Phase+" AND phase = 'streaming'")

	o.exec(insertRange("a", valid, 1, 1))
	o.expect(1)
	relay.Stop(t)
	o.command(0, "slot", "drop", "--yes", "--shard", "1")
	o.exec("INSERT INTO outbox (aggregate_id, payload) SELECT n, to_jsonb(n) FROM generate_series(2, 40) n")
	report := o.command(0, "slot", "recover", "--yes", "--undecided", "publish")
	fixture.Contains(t, report, "shard 1of2 is recovered")
	fixture.Contains(t, report, "shard 2of2: there is no gap")

	o.stream()
	fixture.Await(t, "every row is on Kafka", func() bool { return fixture.Command(t, o.Environ(), "audit").Code(t) == 0 })
	fixture.Contains(t, o.command(0, "audit"), " 0  duplicated")
}

// Marking the published rows, as earlier releases advised, still recovers a lost slot.
func TestLostSlotRecoveredByMarking(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.loseSlot()
	o.exec(insertRange("a", valid, 2, 2), "ALTER TABLE outbox ADD published_at timestamptz", "GRANT UPDATE (published_at) ON outbox TO "+o.Role(),
		"UPDATE outbox SET published_at = now() WHERE payload < '2'")
	o.Setenv("OUTBOX_COLUMN_PUBLISHED_AT", "published_at")
	o.Setenv("RELAY_EXISTING_ROWS", "publish")
	o.command(0, "doctor")
	o.stream()
	o.exec(insertRange("a", valid, 3, 3))
	o.expect(1, 2, 3)
}
