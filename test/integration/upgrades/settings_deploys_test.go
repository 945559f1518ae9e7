package upgrades

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// test/settings has the stories of the gate. These tests cover what needs real servers.

func TestRollbackOfAnAddedVariable(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling")
	in.publishOne()
	rollBack := in.set(exactlyOnce)
	in.publishOne()
	rollBack()
	in.publishOne()
	in.expectEachOnce()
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
