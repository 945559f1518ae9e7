package tenants

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/relay"
	"walrelay/test/integration/fixture"
)

func TestCandidateMustReachEveryBroker(t *testing.T) {
	t.Parallel()
	cluster, err := kfake.NewCluster(kfake.NumBrokers(2))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)

	brokers := cluster.ListenAddrs()
	var repaired, refused atomic.Bool
	f := fixture.New(t)
	f.Setenv("KAFKA_BROKERS", brokers[0])

	r := f.Relay(t, func(o *relay.Options) {
		o.Internal.Assigned = make(chan struct{})
		o.KafkaOpts = append(o.KafkaOpts, kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == brokers[1] && !repaired.Load() {
				refused.Store(true)
				return nil, errors.New("no route to the broker")
			}
			return (&net.Dialer{}).DialContext(ctx, network, addr)
		}))
	})
	fixture.Await(t, "the relay has tried the second broker", refused.Load)
	supervised := relay.Supervised{Relay: r.Relay}
	if supervised.ReachesKafka() {
		t.Error("a relay that reaches only one of two brokers is a candidate")
	}

	repaired.Store(true)
	fixture.Await(t, "the relay is a candidate", supervised.ReachesKafka)
	r.Stop(t)
}
