package upgrades

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/internal/localdev"
	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

const (
	otherSettings   = "this relay has other settings than the last leader"
	clusterReplaced = "the kafka cluster was replaced"
	storedCluster   = "SELECT coalesce(snapshot::json #>> '{routing,cluster}', '') FROM walrelay_state WHERE shard = " + staterow.Settings
)

// startCluster returns the address of a new Kafka cluster.
func startCluster(t *testing.T, id string, opts ...kfake.Opt) string {
	t.Helper()
	cluster, err := kfake.NewCluster(append(opts, kfake.NumBrokers(1), kfake.ClusterID(id))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)
	return cluster.ListenAddrs()[0]
}

func TestLeaderWarnsOfOtherSettings(t *testing.T) {
	t.Parallel()
	in := install(t, "ROUTER_TOPIC=events KAFKA_BROKERS="+startCluster(t, "blue"))
	first := in.start()
	in.await("blue", storedCluster)
	first.Stop(t)
	logcheck.Absent(t, first.Log(), otherSettings)
	logcheck.Absent(t, first.Log(), clusterReplaced)

	// The successor's cluster starts late.
	ports, err := localdev.FreePorts(1)
	if err != nil {
		t.Fatal(err)
	}
	in.set("ROUTER_TOPIC= KAFKA_BROKERS=" + net.JoinHostPort("127.0.0.1", fmt.Sprint(ports[0])))
	second := in.Binary(t)
	in.await("", storedCluster)
	startCluster(t, "green", kfake.Ports(ports...))
	in.await("green", storedCluster)
	second.Stop(t)

	fixture.Contains(t, second.Log(), "ROUTER_TOPIC is {service}.{aggregate}.{event} instead of events", `"before":"blue","now":"green"`)
	for _, warning := range []string{otherSettings, clusterReplaced} {
		if n := strings.Count(second.Log(), warning); n != 1 {
			t.Errorf("%q is logged %d times", warning, n)
		}
	}
}

// The release leaves the stored routing in place, although it publishes with other settings.
func TestRoutingAfterARollbackIsUnknown(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling KAFKA_BROKERS="+startCluster(t, "blue"))
	upgraded := in.start()
	in.await("blue", storedCluster)
	upgraded.Stop(t)

	in.set("ROUTER_FORMAT=cloudevents KAFKA_BROKERS=" + startCluster(t, "green"))
	released := fixture.Program(t, fixture.Release(t, "83c59149"), in.RelayEnviron(t), "run").Ready(t)
	in.write()
	in.Settled(t)
	logcheck.Absent(t, fmt.Sprint(in.Doctor(t)), "has other settings")
	released.Stop(t)

	upgraded = in.start()
	in.await("green", storedCluster)
	logcheck.Absent(t, upgraded.Log(), otherSettings)
	logcheck.Absent(t, upgraded.Log(), clusterReplaced)

	in.set("ROUTER_FORMAT= KAFKA_BROKERS=" + startCluster(t, "staging"))
	fixture.Contains(t, fmt.Sprint(in.Doctor(t)), "ROUTER_FORMAT is native instead of cloudevents", "KAFKA_BROKERS is staging instead of green")
}

// The entry is still stored under the table's old name when the first leader amends it.
func TestSettingsThatChangeWithARenameAreStored(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling")
	publish := func() (log string) {
		relay := in.start()
		in.write()
		in.awaitEvents()
		relay.Stop(t)
		return relay.Log()
	}
	publish()

	in.DB.Exec(t, `ALTER TABLE outbox RENAME published_at TO sent_at; ALTER TABLE outbox RENAME TO events;
		ALTER TABLE outbox_dead_letter RENAME published_at TO sent_at; ALTER TABLE outbox_dead_letter RENAME TO events_dead_letter`)
	in.table = "events"
	in.set("OUTBOX_TABLE=public.events OUTBOX_COLUMN_PUBLISHED_AT=sent_at")
	fixture.Contains(t, publish(), "OUTBOX_COLUMN_PUBLISHED_AT is sent_at instead of published_at")
	logcheck.Absent(t, publish(), otherSettings)
	in.expectEachOnce()
}

func TestLostPendingCondition(t *testing.T) {
	t.Parallel()
	const reason = "OUTBOX_PENDING is unset"
	in := install(t, "RELAY_MODE=polling")
	in.DB.Exec(t, "ALTER TABLE outbox ADD status text DEFAULT 'NEW'")
	withdraw := func() {
		in.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, status) VALUES ('Order', '42', 'Created', '0', 'CANCELLED')")
	}
	publish := func(settings string) (log string) {
		defer in.set(settings)()
		in.write()
		relay := in.start()
		in.await("0", "SELECT count(*) FROM outbox WHERE status = 'NEW' AND published_at IS NULL")
		relay.Stop(t)
		return relay.Log()
	}

	withdraw()
	publish("OUTBOX_PENDING=status=NEW,published_at")
	in.set("RELAY_EXISTING_ROWS=skip") // which is often left over from the first start
	in.applyFix(in.expectRefusal(reason), "UPDATE")
	fixture.Contains(t, publish(""), "OUTBOX_PENDING is published_at instead of status=NEW,published_at")
	in.expectEachOnce()

	withdraw()
	publish("OUTBOX_PENDING=status=NEW,published_at")
	publish("RELAY_EXISTING_ROWS=publish")
	in.await("0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
}

// In a large table without a suitable index, the search for such rows can time out at every start.
func TestLostConditionCheckThatTimesOutOnlyWarns(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling OUTBOX_PENDING=status=NEW,published_at")
	in.DB.Exec(t, "CREATE EXTENSION citext; ALTER TABLE outbox ADD status citext DEFAULT 'NEW'")
	in.start().Stop(t)

	in.write()
	in.DB.Exec(t, `CREATE OR REPLACE FUNCTION citext_eq(citext, citext) RETURNS boolean LANGUAGE plpgsql AS 'BEGIN RAISE query_canceled; END'`)
	in.set("OUTBOX_PENDING=")
	const skipped = "the search for rows that are pending only because OUTBOX_PENDING is unset has timed out"
	fixture.Contains(t, fmt.Sprint(in.Doctor(t)), skipped)

	relay := in.start()
	in.awaitEvents()
	relay.Stop(t)
	fixture.Contains(t, relay.Log(), skipped)
	fixture.Contains(t, relay.Log(), "OUTBOX_PENDING is published_at instead of status=NEW,published_at")
}

// Rows outside the row filter may wait for another publisher, and retention would delete them once they are marked.
func TestSkippingAfterALostConditionKeepsTheRowFilter(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling OUTBOX_PENDING=status=NEW,published_at")
	if in.DB.Text(t, "SELECT current_setting('server_version_num')::int < 150000") == "t" {
		t.Skip("row filters need PostgreSQL 15")
	}

	in.DB.Exec(t, `ALTER TABLE outbox ADD status text DEFAULT 'NEW';
		ALTER PUBLICATION `+in.DB.Text(t, "SELECT pubname FROM pg_publication")+` SET TABLE outbox WHERE (aggregate_type = 'Order');
		INSERT INTO outbox (aggregate_type, aggregate_id, event_type, status) VALUES ('Order', '1', 'a', 'CANCELLED'), ('Mail', '2', 'a', 'QUEUED')`)
	in.start().Stop(t)

	in.set("OUTBOX_PENDING=")
	in.applyFix(in.expectRefusal("OUTBOX_PENDING is unset"), "UPDATE")
	if marked := in.DB.Text(t, "SELECT string_agg(aggregate_type, ',' ORDER BY id) FROM outbox WHERE published_at IS NOT NULL"); marked != "Order" {
		t.Errorf("the statement has marked the rows of %s, want only those of Order", marked)
	}
}
