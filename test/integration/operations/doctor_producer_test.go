package operations

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/test/integration/fixture"
)

// A broker that has just started refuses producer ids until the controller has given it a block of them.
func TestDoctorWaitsForAProducerID(t *testing.T) {
	for name, c := range map[string]struct {
		refusals    int
		level, text string
	}{
		"briefly":     {3, "ok", "idempotent writes are allowed"},
		"permanently": {-1, "fail", "COORDINATOR_LOAD_IN_PROGRESS"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cluster, err := kfake.NewCluster(kfake.NumBrokers(1))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(cluster.Close)
			cluster.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.CoordinatorLoadInProgress, Count: c.refusals})
			expectFinding(t, fixture.New(t, fixture.Set("KAFKA_BROKERS", cluster.ListenAddrs()[0])), c.level, "producer", c.text)
		})
	}
}
