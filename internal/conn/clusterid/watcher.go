package clusterid

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/base/logonce"
)

// Watcher is a kgo hook that follows the current client of one producer. The zero value is ready for use.
type Watcher struct{ client atomic.Pointer[kgo.Client] }

// AddTo returns a producer's options with this hook.
func (w *Watcher) AddTo(opts []kgo.Opt) []kgo.Opt { return append(slices.Clip(opts), kgo.WithHooks(w)) }

// OnNewClient implements kgo.HookNewClient.
func (w *Watcher) OnNewClient(client *kgo.Client) { w.client.Store(client) }

// ID returns the cluster id in the client's latest metadata, or "" if it has none yet. It sends no request.
func (w *Watcher) ID() string {
	noTopics := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}}
	resp, _ := w.client.Load().RequestCachedMetadata(context.Background(), noTopics, 0) // only looking up a topic can fail
	return Of(resp)
}

// WarnReplaced logs that events now go to another cluster. The sink and the relay can both notice that, so it logs once.
func WarnReplaced(log *slog.Logger, before, now string) {
	logonce.Warn(log, "cluster "+before+" "+now, "the kafka cluster was replaced: events that were published before may be gone", "before", before, "now", now,
		"remedy", AuditAdvice)
}

// AuditAdvice is the fix if Kafka may lack events that it has acknowledged.
const AuditAdvice = "run walrelay audit with --since set to the oldest event that consumers still need, and republish what is missing"
