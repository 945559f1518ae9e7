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
	in.await("0", "SELECT count(*)"+leaderLocks) // beside a leader, the successor would wait for its cluster's id
	logcheck.Absent(t, first.Log(), otherSettings)
	logcheck.Absent(t, first.Log(), clusterReplaced)

	// The successor's cluster starts late.
	ports, err := localdev.FreePorts(1)
	if err != nil {
		t.Fatal(err)
	}
	in.set("ROUTER_TOPIC={service}.{aggregate}.{event} KAFKA_BROKERS=" + net.JoinHostPort("127.0.0.1", fmt.Sprint(ports[0])))
	second := in.Binary(t)
	in.awaitLog(second, otherSettings)
	in.await("blue", storedCluster) // an unknown id does not replace it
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

// The table has no row that the condition excludes, but may get one at any time.
func TestLostPendingCondition(t *testing.T) {
	t.Parallel()
	in := install(t, "RELAY_MODE=polling OUTBOX_PENDING=status=NEW,published_at")
	in.DB.Exec(t, "ALTER TABLE outbox ADD status text DEFAULT 'NEW'")
	in.publishOne()

	in.set("OUTBOX_PENDING= RELAY_EXISTING_ROWS=publish") // which is often left over from the first start
	relay, _ := in.expectWait("OUTBOX_PENDING is unset instead of status=NEW,published_at")
	in.write()
	in.DB.Exec(t, "UPDATE outbox SET status = 'DRAFT' WHERE published_at IS NULL")
	relay.Stop(t)
	in.await("1", pendingCount)

	in.command(0, "accept", "--yes")
	in.publishOne()
	in.expectEachOnce()
}
