package tables

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"walrelay/test/integration/fixture"
)

// rewriteSQL renews the xmin of every row, as pg_repack does.
const rewriteSQL = "ALTER TABLE outbox ALTER event_type TYPE text USING event_type || ''"

func TestSlotRecoverAfterRewrite(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.exec("ALTER TABLE outbox DROP created_at; ALTER TABLE outbox_dead_letter DROP created_at", rewriteSQL)
	o.loseSlot()
	o.exec(insertRange("a", valid, 2, 2), "GRANT SELECT ON outbox TO PUBLIC") // neither that nor the earlier rewrite matters
	fixture.Contains(t, o.command(2, "slot", "recover"), " 1  missing", " 0  undecided")

	o.exec(insertRange("a", valid, 3, 3), rewriteSQL) // the new slot holds this row
	fixture.Contains(t, o.command(1, "slot", "recover", "--yes", "--undecided", "expired=publish"), " 0  missing", "7 unsent", "--undecided unsent=ACTION")
	fixture.Contains(t, o.command(0, "slot", "recover", "--yes", "--undecided", "skip"), "publishes 1 row")
	o.stream()
	o.expect(1, 3)
}

// The stored system identifier differs from the server's, as it does after pg_upgrade.
func TestSlotRecoverInAnotherCluster(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", serialKey)
	o.loseSlot()
	o.exec("UPDATE outbox SET created_at = now() - interval '1 year' WHERE aggregate_id = 'old'", "UPDATE outbox SET payload = '99' WHERE payload = '1'",
		"ALTER TABLE outbox ALTER created_at SET DEFAULT now()", "UPDATE outbox SET created_at = now() WHERE payload = '99'",
		insertRange("a", valid, 2, 3), "UPDATE walrelay_state SET system_id = 1")
	fixture.Contains(t, o.command(1, "slot", "recover", "--yes"), " 2  missing", "5 old", "1 changed")
	fixture.Contains(t, o.command(0, "slot", "recover", "--yes", "--undecided", "old=skip,changed=publish"), "publishes 3 rows")
	o.stream()
	o.expect(1, 99, 2, 3)
}

// Key a has a record from before the horizon, and key b one from after it. Deleting the first record of b stands in for compaction.
func TestSlotRecoverOnCompactedTopic(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.exec("ALTER TABLE outbox DROP created_at; ALTER TABLE outbox_dead_letter DROP created_at")
	relay := o.stream()
	o.exec(insertRange("b", valid, 1, 1), insertRange("a", valid, 2, 2), insertRange("b", valid, 3, 3))
	o.expect(1, 2, 3)
	o.AwaitHorizon(t, "SELECT xmin::text::bigint FROM outbox")
	relay.Stop(t)
	o.command(0, "slot", "drop", "--yes")
	o.exec("UPDATE outbox SET topic = topic WHERE payload = '1'", "UPDATE outbox SET topic = topic WHERE payload = '3'") // as if written after the horizon
	o.exec(insertRange("a", valid, 4, 4), insertRange("b", valid, 5, 5))

	admin := kadm.NewClient(o.Kafka.Client(t))
	compact := "compact"
	var offsets kadm.Offsets
	offsets.AddOffset(o.topic, 0, 1, -1)
	if _, err := admin.DeleteRecords(t.Context(), offsets); err != nil {
		t.Fatal(err)
	}
	if _, err := admin.AlterTopicConfigs(t.Context(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: &compact}}, o.topic); err != nil {
		t.Fatal(err)
	}

	var report string
	fixture.Await(t, "the policy applies", func() bool {
		command := fixture.Command(t, o.Environ(), "slot", "recover")
		code := command.Code(t)
		report = command.Log()
		return code == 1
	})
	fixture.Contains(t, report, " 1  on Kafka", " 2  missing", " 1  undecided", "1 compacted")
}
