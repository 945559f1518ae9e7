package clusterid

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/logonce"
	"walrelay/sink/kafkameta"
)

// Watcher is a kgo hook that follows the current client of one producer. The zero value is ready for use.
type Watcher struct {
	client atomic.Pointer[kgo.Client]
	id     atomic.Value              // a string; it outlasts a client, whose replacement may stay idle
	asked  atomic.Pointer[time.Time] // the last request of Refresh
}

// AddTo returns a producer's options with this hook.
func (w *Watcher) AddTo(opts []kgo.Opt) []kgo.Opt { return append(slices.Clip(opts), kgo.WithHooks(w)) }

// OnNewClient implements kgo.HookNewClient.
func (w *Watcher) OnNewClient(client *kgo.Client) { w.client.Store(client) }

// ID returns the latest cluster id that it has found in a client's metadata, or "". It never waits for Kafka.
func (w *Watcher) ID() string {
	if client := w.client.Load(); len(client.DiscoveredBrokers()) > 0 { // otherwise the client would send a request
		ctx, cancel := context.WithCancel(context.Background())
		cancel() // in case it has just forgotten its brokers

		resp, _ := client.RequestCachedMetadata(ctx, kafkameta.Request(), 0)
		if id := Of(resp); id != "" {
			w.id.Store(id)
		}
	}

	id, _ := w.id.Load().(string)
	return id
}

// refreshTimeout limits the wait for a cluster that is unavailable.
const refreshTimeout = 2 * time.Second

// Refresh asks Kafka for the id, unless it has done so within maxAge. An idle client would take minutes to notice another cluster.
func (w *Watcher) Refresh(ctx context.Context, maxAge time.Duration) {
	last := w.asked.Load()
	if last != nil && time.Since(*last) < maxAge || !w.asked.CompareAndSwap(last, new(time.Now())) {
		return
	}

	ctx, done := context.WithTimeout(ctx, refreshTimeout)
	defer done()

	resp, _ := kafkameta.Request().RequestWith(ctx, w.client.Load()) // the producer reports an unreachable cluster
	if id := Of(resp); id != "" {
		w.id.Store(id)
	}
}

// WarnReplaced logs that events now go to another cluster. The sink and the relay can both notice that, so it logs once.
func WarnReplaced(log *slog.Logger, before, now string) {
	logonce.Warn(log, "cluster "+before+" "+now, "the kafka cluster was replaced: events that were published before may be gone", "before", before, "now", now,
		"remedy", AuditAdvice)
}

// AuditAdvice is the fix if Kafka may lack events that it has acknowledged.
const AuditAdvice = "run walrelay audit with --since set to the oldest event that consumers still need, and republish what is missing"
