package upgrades

import (
	"strings"
	"testing"
	"time"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// test/settings has the stories of the gate. These tests cover what needs real servers.

func TestRollbackOfAnAddedVariable(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling")
	in.publishOne()
	rollBack := in.set(exactlyOnce + " ROUTER_HEADERS=schema=v2")
	in.publishOne()
	rollBack()

	returned := in.start()
	in.awaitLog(returned, "returns to the settings of an earlier leader", "restore the last leader's ROUTER_HEADERS")
	in.write()
	in.await("0", pendingCount)
	returned.Stop(t)
	in.expectEachOnce()
}

// Without their template, the topics of tenants are outside ROUTER_TOPIC_ALLOW.
func TestAcceptWarnsOfDeadLetters(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling REPLICATION_SLOT= REPLICATION_PUBLICATION= OUTBOX_TABLES=public.outbox "+
		"ROUTER_TOPIC={svc}-{schema}.{aggregate} ROUTER_TOPIC_ALLOW={svc}-{schema}.*")
	in.publishOne()
	in.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) "+
		"SELECT 'Order', 'a', 'Created', jsonb_agg(md5(n::text)) FROM generate_series(1, 10000) n") // too large to be read

	restore := in.set("ROUTER_TOPIC=")
	in.awaitLog(in.Binary(t), waits, in.expand(`"remedy":"restore ROUTER_TOPIC={svc}-{schema}.{aggregate}; `))
	fixture.Contains(t, in.command(2, "accept"), "2 of 2 recent rows would be dead letters", "matches no pattern of ROUTER_TOPIC_ALLOW", "--yes")

	restore()
	in.set("ROUTER_TOPIC_ALLOW=")
	if out := in.command(2, "accept"); strings.Contains(out, "warning") {
		t.Errorf("the command warns although every row has a topic:\n%s", out)
	}
}

// The release reads other fields than the present program, and must not become a stray relay that nothing stops.
func TestReleaseKeepsItsGate(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling ROUTER_TOPIC=events KAFKA_BROKERS="+startCluster(t, "blue"))
	in.start()
	in.await("blue", storedCluster)

	in.set("ROUTER_TOPIC= KAFKA_BROKERS=" + startCluster(t, "green"))
	released := fixture.Program(t, fixture.Release(t, fixture.LatestRelease), in.RelayEnviron(t), "run")
	in.awaitLog(released, waits, "KAFKA_BROKERS is green instead of blue", "ROUTER_TOPIC is unset instead of events")
}

// Nothing in the database distinguishes such a copy from production after a restore.
func TestCopyBehindTheSameHostName(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling")
	in.publishOne()

	in.DB.Exec(t, `UPDATE walrelay_state SET snapshot = jsonb_set(snapshot::jsonb, '{origin,instance}', '"earlier"') WHERE shard = `+staterow.Settings)
	in.DB.Exec(t, "UPDATE walrelay_state SET system_id = 1")
	in.set("ROUTER_SERVICE={svc}-staging")
	waiting, _ := in.expectWait("ROUTER_SERVICE is")
	waiting.Stop(t)

	in.set("RELAY_ACCEPT=ROUTER_SERVICE")
	in.publishOne()
}

// A cleanup job can delete a pending row at any time, and the slot then has the only copy of its event.
func TestWaitingRelayKeepsASlotBeyondItsLimit(t *testing.T) {
	t.Parallel()
	harness.Only(t, harness.Long)
	in := install(t, "RELAY_MODE=auto ROUTER_HEADERS=id REPLICATION_MAX_RETAINED_WAL=64MiB")
	first := in.start()
	in.awaitLog(first, `"msg":"streaming"`)
	in.write()
	in.awaitEvents()
	first.Stop(t)
	in.await("0", slotCount+" AND active")

	in.write()
	for range 6 {
		in.DB.Exec(t, "SELECT pg_logical_emit_message(true, 'other', ''); SELECT pg_switch_wal()")
	}
	in.await("true", "SELECT (pg_current_wal_lsn() - restart_lsn > 64 * 1024 * 1024)::text FROM pg_replication_slots WHERE slot_name = '"+in.Slot+"'")

	restore := in.set("ROUTER_HEADERS=")
	waiting, _ := in.expectWait("ROUTER_HEADERS is")
	time.Sleep(3 * time.Second) // nothing shows that no guard has run, and one would drop the slot within this time
	waiting.Stop(t)
	if in.DB.Text(t, slotCount) != "1" {
		t.Fatal("the waiting relay has dropped the slot")
	}

	in.DB.Exec(t, "DELETE FROM outbox")
	restore()
	in.start()
	in.awaitEvents()
}

func TestTenantsReportAWaitOnce(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling REPLICATION_SLOT= REPLICATION_PUBLICATION=")
	in.DB.Exec(t, "CREATE SCHEMA org_a; CREATE SCHEMA org_b; CREATE SCHEMA org_c")
	in.set("OUTBOX_TABLES=org_*.outbox ROUTER_TOPIC={svc}.{schema}")
	in.command(0, "migrate", "up")

	schemas := []string{"org_a", "org_b", "org_c"}
	publishAll := func() {
		for _, schema := range schemas {
			in.table = schema + ".outbox"
			in.write()
			in.await("0", "SELECT count(*) FROM "+in.table+" WHERE published_at IS NULL")
		}
	}

	first := in.start()
	publishAll()
	first.Stop(t)

	in.set("ROUTER_TOPIC=")
	next := in.Binary(t)
	in.awaitLog(next, in.expand("ROUTER_TOPIC is unset instead of {svc}.{schema}"), `"command":"walrelay accept"`)
	fixture.Contains(t, in.command(0, "accept", "--yes"), ": the same", "accepted for 3 tables")
	publishAll()
	next.Stop(t)

	if n := strings.Count(next.Log(), "ROUTER_TOPIC is unset"); n != 1 {
		t.Errorf("the difference is logged %d times:\n%s", n, next.Log())
	}

	// Only one tenant logs a change, so its advice must cover the others.
	in.set("ROUTER_TOPIC={svc}.{schema}")
	in.awaitLog(in.Binary(t), otherSettings, "the same for every other table")
}
