package tenants

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

var clusterDiffers = regexp.MustCompile(`(?m)^walrelay_cluster_differs\{.*\} 1$`)

// A relay of another environment gets none of the tables, and reports the difference once.
func TestPooledTablesAreNotHandedToAnotherCluster(t *testing.T) {
	t.Parallel()
	staging, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.ClusterID("staging"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(staging.Close)

	ts := newPooledTenants(t, 16, "RELAY_MODE=polling")
	production := ts.start(t)
	ts.busiestWorker(t)

	stray := fixture.Command(t, slices.Concat(ts.env, []string{"KAFKA_BROKERS=" + staging.ListenAddrs()[0]}), "run")
	fixture.Await(t, "the stray relay waits for every table", func() bool {
		return strings.Count(stray.Log(), "this relay waits") == 1 && len(clusterDiffers.FindAllString(stray.Metrics(t), -1)) == 16
	})
	logcheck.Absent(t, production.Log(), "handing over")
}
