package sink

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"
)

// deliveryMode is the behavior that differs between at-least-once (atLeastOnce) and exactly-once
// delivery (transactions). New selects the implementation.
type deliveryMode interface {
	clientOptions() []kgo.Opt
	maxBatchBytes() int32 // the largest batch limit of any topic, including the checkpoint topic
	collectors() []prometheus.Collector
	canQueue() bool // whether other topics may overtake one that is unavailable

	run(ctx context.Context) error             // background work, until ctx is canceled
	promise(e *Entry) func(*kgo.Record, error) // the entry's kgo completion callback
	submit(e *Entry)                           // sends an accepted record without blocking
	sendNow()                                  // implements Producer.SendNow
	flush(ctx context.Context) error           // implements Producer.Flush

	onClientLog(msg string, keyvals []any) // receives kgo's log entries above debug level
	onBrokerError()                        // a Kafka error of class Session failed a record
	restartStalled()                       // fails the records of a stalled client
	abandon()                              // implements Producer.Abandon
	warnIfBlocked(ctx context.Context)     // reports a condition that stops all topics
	replaceClient(ctx context.Context, reason string) error
	retireClient(ctx context.Context) error // replaces the client even if no record follows
}

// atLeastOnce passes records directly to an idempotent client.
type atLeastOnce struct{ p *Producer }

func (a atLeastOnce) maxBatchBytes() int32                    { return a.p.cfg.MaxMessageBytes }
func (atLeastOnce) collectors() []prometheus.Collector        { return nil }
func (atLeastOnce) canQueue() bool                            { return true }
func (a atLeastOnce) run(ctx context.Context) error           { return a.p.flusher.run(ctx) }
func (a atLeastOnce) sendNow()                                { a.p.flusher.sendNow() }
func (atLeastOnce) warnIfBlocked(context.Context)             {}
func (atLeastOnce) promise(e *Entry) func(*kgo.Record, error) { return e.onProduced }

func (a atLeastOnce) submit(e *Entry) {
	if e.topic.quiet.admit(e) {
		e.generation.submit(a.p.client.Load(), e)
	}
}

func (a atLeastOnce) clientOptions() []kgo.Opt {
	if !a.p.flusher.enabled() {
		return nil
	}
	return []kgo.Opt{kgo.WithHooks(a.p.flusher), kgo.ProducerBatchMaxBytesFn(a.p.flusher.batchLimit)}
}

func (a atLeastOnce) flush(ctx context.Context) error { return a.p.client.Load().Flush(ctx) }

func (a atLeastOnce) onClientLog(msg string, keyvals []any) {
	a.p.cancelOnBatchFailure(msg, keyvals)
	a.p.replaceForgottenID(logValue[error](keyvals, "err"))
}

func (a atLeastOnce) restartStalled() {
	a.p.replacement.abandoning.Store(true)
	a.p.requestReplace(errStalled.Error())
}

func (a atLeastOnce) onBrokerError() {
	a.p.replacement.checkID.Store(true)
	notify(a.p.topics.wake)
}

func (a atLeastOnce) replaceClient(ctx context.Context, reason string) error {
	return a.p.replaceClient(ctx, reason)
}

func (txs *transactions) maxBatchBytes() int32 {
	return max(txs.p.cfg.MaxMessageBytes, checkpointLimit)
}
func (*transactions) canQueue() bool { return false }

// Any failure aborts the transaction and Resume creates a new client, so these need no action.
func (*transactions) onClientLog(string, []any) {}
func (*transactions) onBrokerError()            {}

func (txs *transactions) collectors() []prometheus.Collector {
	return []prometheus.Collector{txs.metrics.results, txs.metrics.seconds}
}

func (txs *transactions) promise(e *Entry) func(*kgo.Record, error) {
	return func(_ *kgo.Record, err error) { e.onProducedInTransaction(txs, err) }
}

func (txs *transactions) restartStalled() { offer(txs.errs, errStalled) }

// replaceClient makes all records fail until Resume, which creates the new client while the relay
// holds the advisory lock. Without that lock, a new transactional client could fence the leader.
func (txs *transactions) replaceClient(context.Context, string) error {
	txs.fail(errTopicChanged)
	return nil
}
