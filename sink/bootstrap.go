package sink

import (
	"context"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/internal/conn/clusterid"
)

// bootstrapWait limits each of the two searches of chooseSeed, so that most of resumeTimeout remains.
const bootstrapWait = 2 * time.Second

// knownCluster is what a client had learned before a renewal of the epoch closed it. The broker whose
// failure has caused that renewal may be the only one in KAFKA_BROKERS.
type knownCluster struct {
	id        string
	addresses []string
}

// clusterOf reads the client's cache, which takes no request. It returns nil unless the cluster has an id.
func clusterOf(ctx context.Context, client *kgo.Client) *knownCluster {
	meta, err := client.RequestCachedMetadata(ctx, metadataRequest(nil), 0)
	if err != nil || clusterid.Of(meta) == "" {
		return nil
	}

	known := &knownCluster{id: clusterid.Of(meta)}
	for _, b := range meta.Brokers {
		known.addresses = append(known.addresses, net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
	}
	return known
}

// chooseSeed returns the address from which a new client should start, or "" for all the configured ones.
//
// The two sets of addresses are never mixed: if DNS has moved one of them to another cluster, kgo would alternate between
// the clusters. A configured address has precedence, and a known one counts only while it leads to the same cluster.
func (p *Producer) chooseSeed(ctx context.Context, known *knownCluster) string {
	if known == nil {
		return ""
	}
	if seed := p.firstResponder(ctx, p.caller.seeds, func(string) bool { return true }); seed != "" {
		return seed
	}
	return p.firstResponder(ctx, known.addresses, func(id string) bool { return id == known.id })
}

// firstResponder returns the first address that responds with an accepted cluster id, or "". Like compareSeeds, it has a client of its own.
func (p *Producer) firstResponder(ctx context.Context, addresses []string, accept func(clusterID string) bool) string {
	client, err := kgo.NewClient(append(slices.Clip(p.caller.connect), kgo.SeedBrokers(addresses...))...)
	if err != nil {
		return "" // there is no address
	}
	defer client.Close()

	ctx, found := context.WithTimeout(ctx, bootstrapWait)
	defer found()

	first := make(chan string, 1)
	var group errgroup.Group
	for i, seed := range client.SeedBrokers() {
		group.Go(func() error {
			if resp, err := metadataRequest(nil).RequestWith(ctx, seed); err == nil && accept(clusterid.Of(resp)) {
				offer(first, addresses[i])
				found()
			}
			return nil
		})
	}

	_ = group.Wait() // the producer's own client reports connection errors
	close(first)
	return <-first
}

// restoreSeeds returns a client that has started from seed to the configured addresses, so that it follows a later move by DNS.
func (p *Producer) restoreSeeds(seed string) {
	if seed != "" {
		_ = p.client.Load().UpdateSeedBrokers(p.caller.seeds...) // readOptions has parsed them
	}
}
