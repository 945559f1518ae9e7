package localdev

import (
	"cmp"
	"fmt"
	"net/netip"

	"github.com/twmb/franz-go/pkg/kfake"
)

// BrokerOptions configures an embedded broker. The zero value is an in-memory broker on a free
// port, with 3 partitions per topic and no automatic topic creation.
type BrokerOptions struct {
	Port       int    // 0 picks a free port
	Partitions int    // default per topic; 0 means 3
	AutoCreate bool   // a metadata request may create a topic, as with auto.create.topics.enable
	DataDir    string // persists topics and records across restarts; empty keeps them in memory
}

// Broker is an in-process fake of the Kafka protocol, listening on 127.0.0.1.
type Broker struct {
	cluster *kfake.Cluster
	addr    netip.AddrPort
}

// StartBroker returns a broker that is ready to accept connections.
func StartBroker(opts BrokerOptions) (*Broker, error) {
	clusterOpts := []kfake.Opt{
		kfake.NumBrokers(1),
		kfake.Ports(opts.Port),
		kfake.DefaultNumPartitions(cmp.Or(opts.Partitions, 3)),
		kfake.ClusterID("walrelay-local"),
	}

	if opts.AutoCreate {
		clusterOpts = append(clusterOpts, kfake.AllowAutoTopicCreation())
	}
	if opts.DataDir != "" {
		clusterOpts = append(clusterOpts, kfake.DataDir(opts.DataDir))
	}

	cluster, err := kfake.NewCluster(clusterOpts...)
	if err != nil {
		return nil, fmt.Errorf("start the embedded broker: %w", err)
	}

	return &Broker{cluster, netip.MustParseAddrPort(cluster.ListenAddrs()[0])}, nil
}

// Addr returns host:port, for KAFKA_BROKERS.
func (b *Broker) Addr() string { return b.addr.String() }

// Port returns the listening port.
func (b *Broker) Port() int { return int(b.addr.Port()) }

// Cluster returns the underlying fake, for fault injection.
func (b *Broker) Cluster() *kfake.Cluster { return b.cluster }

// Close stops the broker and closes its connections.
func (b *Broker) Close() { b.cluster.Close() }
