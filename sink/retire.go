package sink

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
)

// kgo tracks every topic that it has produced to. If a metadata refresh fails for one of them, it
// requests the metadata of all again after metadataMinAge, without limit. The only safe way to make
// it forget a topic is to replace the client; see replaceClient.

const (
	// retireAfter is how many refreshes must fail alike. That takes at least five seconds, by when a
	// new topic has propagated and the records of a deleted one have failed.
	retireAfter = 2 * unknownTopicRetries

	retireReason = "a topic was deleted, or access to it was revoked"
)

// lastingErrors are the texts by which kgo reports metadata errors that retries do not fix. The last
// one occurs if a topic was recreated with fewer partitions.
var lastingErrors = []string{kerr.UnknownTopicOrPartition.Message, kerr.TopicAuthorizationFailed.Message, "missing a partition"}

// refreshFailures counts the failed metadata refreshes of one client, which only its log reveals.
type refreshFailures struct {
	last  string // belongs to kgo's metadata goroutine
	count atomic.Int64
}

// observe receives a log entry of the client, and reports whether the client should be retired.
func (r *refreshFailures) observe(msg string, keyvals []any) bool {
	if msg != "metadata update triggered" || len(keyvals) < 2 {
		return false
	}

	why, _ := keyvals[1].(string)
	if !strings.Contains(why, "inner errors") || !slices.ContainsFunc(lastingErrors, func(text string) bool { return strings.Contains(why, text) }) {
		return false
	}
	if why != r.last {
		r.last = why
		r.count.Store(0)
	}

	return r.count.Add(1) >= retireAfter
}

// observeClientLog returns the receiver of a new client's log entries.
func (p *Producer) observeClientLog() func(string, []any) {
	failures := new(refreshFailures)
	p.refreshFailures.Store(failures)
	return func(msg string, keyvals []any) {
		p.onClientLog(msg, keyvals)
		if failures.observe(msg, keyvals) {
			notify(p.retire)
		}
	}
}

// retireClient replaces a client that keeps refreshing its metadata. If it cannot do so now, the next
// refresh repeats the request. Only topics.run calls it.
func (p *Producer) retireClient(ctx context.Context) error {
	// The request may concern the previous client, and draining delayed records would block all topics.
	if p.refreshFailures.Load().count.Load() < retireAfter || p.failures.delayed.Load() {
		return nil
	}

	defer p.topics.refreshAll() // forgets the topic, so that its next record looks it up

	return p.mode.retireClient(ctx)
}

func (a atLeastOnce) retireClient(ctx context.Context) error {
	return a.p.replaceClient(ctx, retireReason)
}

// retireClient also discards the client, because an idle relay does not call Resume. It must not wait
// for busy, which Resume holds while it waits for a lookup.
func (txs *transactions) retireClient(ctx context.Context) error {
	select {
	case txs.busy <- struct{}{}:
		defer func() { <-txs.busy }()
		txs.fail(errTopicChanged)
		txs.discardClient(ctx, txs.p.client.Load())
		txs.p.log.Info("kafka client replaced", "reason", retireReason)
		txs.p.metrics.replaced.Add(1)
	default:
		txs.fail(errTopicChanged) // the next record ends the session
	}
	return nil
}
