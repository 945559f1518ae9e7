package tenants

import (
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

var clusterDiffers = regexp.MustCompile(`(?m)^walrelay_cluster_differs\{.*\} 1$`)

// A relay of another environment gets its share of the tables. Nobody scrapes its metrics, so the replica that has
// handed them over must report the difference.
func TestPooledTableThatIsHandedToAnotherCluster(t *testing.T) {
	harness.Only(t, harness.Long) // the comparison follows the handover by a minute
	t.Parallel()
	staging, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("staging"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(staging.Close)

	ts := newPooledTenants(t, 16, "RELAY_MODE=polling")
	production := ts.start(t)
	ts.busiestWorker(t)
	fixture.Command(t, slices.Concat(ts.env, []string{"KAFKA_BROKERS=" + staging.ListenAddrs()[0]}), "run").Ready(t)

	ctx := fixture.Within(t, time.Minute+fixture.Limit)
	for !clusterDiffers.MatchString(production.Metrics(t)) {
		select {
		case <-ctx.Done():
			t.Fatal("the production replica does not report another cluster")
		case <-time.After(time.Second):
		}
	}
}
