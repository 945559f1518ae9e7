package sink

import (
	"context"
	"net"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink/clusterid"
	"walrelay/sink/kafkameta"
)

// The searches of chooseSeeds do not count towards resumeTimeout, all of which slow connections can need.
const (
	configuredWait = 2 * time.Second   // short, because a bootstrap broker that hangs delays the renewal for that long
	knownWait      = resumeTimeout / 2 // the renewal itself needs two connections within resumeTimeout
)

// knownCluster is what a client had learned before a renewal of the epoch closed it. The broker whose
// failure has caused that renewal may be the only one in KAFKA_BROKERS.
type knownCluster struct {
	id        string
	addresses []string
}

// clusterOf reads the client's cache, which takes no request. It returns nil unless the cluster has an id.
func clusterOf(ctx context.Context, client *kgo.Client) *knownCluster {
	meta, err := client.RequestCachedMetadata(ctx, kafkameta.Request(), 0)
	if err != nil || clusterid.Of(meta) == "" {
		return nil
	}

	known := &knownCluster{id: clusterid.Of(meta)}
	for _, b := range meta.Brokers {
		known.addresses = append(known.addresses, net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
	}
	return known
}

// chooseSeeds returns the addresses from which a new client should start, or none for the configured ones.
//
// The two sets of addresses are never mixed: if DNS has moved one of them to another cluster, kgo would alternate between
// the clusters. The configured addresses have precedence, and a known one counts only while it leads to the same cluster.
func (p *Producer) chooseSeeds(ctx context.Context, known *knownCluster) []string {
	if known == nil || len(p.seeds.Responders(ctx, configuredWait, p.caller.seeds, func(string) bool { return true })) > 0 {
		return nil
	}
	return p.seeds.Responders(ctx, knownWait, known.addresses, func(id string) bool { return id == known.id })
}

// restoreSeeds returns a client that has started from seeds to the configured addresses, so that it follows a later move by DNS.
func (p *Producer) restoreSeeds(seeds []string) {
	if len(seeds) > 0 {
		p.seeds.Attach(p.client.Load())
	}
}
