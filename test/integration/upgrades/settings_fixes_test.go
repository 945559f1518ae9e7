package upgrades

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// A replica that would be refused is not ready, which stops a rollout before it replaces the leader. If the
// leader stops anyway, the replica exits.
func TestRefusedReplicaStopsTheRollout(t *testing.T) {
	t.Parallel()
	for change, reason := range map[string]string{
		"RELAY_AFTER_PUBLISH=mark RELAY_MODE=polling":   leftKeep,
		"RELAY_AFTER_PUBLISH=delete RELAY_MODE=polling": leftKeep,
		"REPLICATION_SLOT={db}x":                        "which is intact",
	} {
		t.Run(change, func(t *testing.T) {
			t.Parallel()
			in := install(t, keep)
			leader := in.start()
			in.write()
			in.awaitEvents()

			restore := in.set(change)
			replica := in.Binary(t)
			fixture.Await(t, "the replica is unfit", func() bool { return strings.Contains(replica.Log(), "this standby cannot take over") })

			in.write()
			leader.Stop(t)
			if code := replica.Code(t); code != 1 || strings.Count(replica.Log(), reason) < 2 {
				t.Errorf("exit code %d; want 1, and %q both from the standby and at its exit", code, reason)
			}

			restore()
			leader = in.start()
			in.write()
			in.awaitEvents()
			leader.Stop(t)
			in.expectEachOnce()
		})
	}
}

func TestRenamingTheSlot(t *testing.T) {
	t.Parallel()
	in := install(t, keep+" "+exactlyOnce)
	relay := in.start()
	in.write()
	in.awaitEvents()
	relay.Stop(t)
	in.write()
	in.set("REPLICATION_SLOT={db}_2")
	if out := in.command(1, "reshard", "2"); !strings.Contains(out, in.expand(otherSlot)) {
		t.Errorf("walrelay reshard does not report the slot:\n%s", out)
	}

	fix := in.expectRefusal(otherSlot)
	in.await("0", "SELECT count(*) FROM pg_replication_slots WHERE active AND database = current_database()")
	in.applyFix(fix, "SELECT pg_catalog.")
	relay = in.start()
	in.awaitEvents()
	relay.Stop(t)
	in.expectEachOnce()
}

// The relay accepts a new publication once it has caught up with the old one.
func TestChangingThePublication(t *testing.T) {
	t.Parallel()
	in := install(t, keep+" "+exactlyOnce)
	in.start().Stop(t)
	in.write()
	restore := in.set("REPLICATION_PUBLICATION=next")
	in.command(0, "migrate", "up")
	in.expectRefusal("may be newer")

	restore()
	relay := in.start()
	in.Confirmed(t)
	relay.Stop(t)
	in.write()
	in.set("REPLICATION_PUBLICATION=next")
	relay = in.start()
	in.awaitEvents()
	relay.Stop(t)
	in.expectEachOnce()
}

// A new name must not hide that the former publication has omitted rows.
func TestChangingAnInterruptedPublication(t *testing.T) {
	t.Parallel()
	const remove = "ALTER PUBLICATION {db} DROP TABLE outbox"
	for name, c := range map[string]struct {
		before, after string // the rows are written in between
		gap           bool
	}{
		"intact":            {"ALTER PUBLICATION next ADD TABLE outbox", "SELECT", false},
		"table removed":     {remove, "ALTER PUBLICATION next ADD TABLE outbox", true},
		"table added again": {remove, "ALTER PUBLICATION next ADD TABLE outbox; ALTER PUBLICATION {db} ADD TABLE outbox", true},
		"dropped":           {"DROP PUBLICATION {db}", "ALTER PUBLICATION next ADD TABLE outbox", true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := install(t, keep)
			in.DB.Exec(t, "CREATE PUBLICATION next")
			in.start().Stop(t)
			in.DB.Exec(t, in.expand(c.before))
			in.write()
			in.DB.Exec(t, in.expand(c.after))
			in.set("REPLICATION_PUBLICATION=next")
			relay := in.start()
			gap := relay.Status(t).Gap != nil
			relay.Stop(t)
			if gap != c.gap {
				t.Errorf("a gap is reported: %v, want %v\n%s", gap, c.gap, relay.Log())
			}
		})
	}
}

// The state that came with a cloned schema names the slot of the original, which the relay must not advise dropping.
func TestCloneGetsItsOwnSlot(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=auto")
	in.start().Stop(t)
	in.set("OUTBOX_TABLE=clone.outbox REPLICATION_SLOT={db}_2 REPLICATION_PUBLICATION=clone")
	in.DB.Exec(t, "CREATE SCHEMA clone")
	in.command(0, "migrate", "up")
	in.DB.Exec(t, "INSERT INTO clone.walrelay_state TABLE walrelay_state")
	in.table = "clone.outbox"
	relay := in.start()
	in.write()
	in.awaitEvents()
	relay.Stop(t)
}
