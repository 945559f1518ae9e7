package sink

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/timing"
	"walrelay/sink/kafkameta"
)

const monitorInterval = 5 * time.Second

// monitor polls Kafka for what produce responses do not show. It sends no requests while the
// producer is idle, and leaves reporting connection failures to the watchdog.
func (p *Producer) monitor(ctx context.Context) error {
	for timing.Sleep(ctx, monitorInterval) == nil {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		p.mode.warnIfBlocked(attempt)
		if !p.failures.delayed.Load() { // using new partitions requires draining the client
			p.checkPartitionCounts(attempt)
		}
		cancel()
	}
	return nil
}

// checkPartitionCounts requests a lookup of each recently used topic that has new partitions or was replaced.
func (p *Producer) checkPartitionCounts(ctx context.Context) {
	var used []string
	for _, t := range p.topics.all() {
		if t.used.Swap(false) {
			used = append(used, t.name)
		}
	}

	for names := range slices.Chunk(used, maxTopicsPerRequest) {
		resp, err := p.requestMetadata(ctx, kafkameta.Request(names...))
		if err != nil {
			return
		}

		for _, r := range resp.Topics {
			if r.Topic == nil || !allHaveLeaders(&r) {
				continue
			}

			t := p.topics.get(*r.Topic)
			info := t.info.Load()
			if info == nil || info.err != nil {
				continue
			}
			if len(r.Partitions) > info.partitions || isReplaced(info.id, r.TopicID) { // older brokers accept records by the topic's name
				p.topics.requestLookup(t)
			}
		}
	}
}

// endingTransaction is the last transaction that the monitor saw waiting for its markers.
type endingTransaction struct {
	startMillis int64
	warned      bool
}

// warnIfBlocked reports the partitions that keep Kafka from ending the last transaction. Until each
// has its commit or abort marker, the coordinator returns CONCURRENT_TRANSACTIONS for every use of
// the transactional id. That is normal for a moment, so two calls must see the same transaction.
func (txs *transactions) warnIfBlocked(ctx context.Context) {
	id := txs.id()
	if id == "" || !txs.p.failures.delayed.Load() && txs.failure() != errNotResumed {
		return
	}

	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{id}

	resp, err := req.RequestWith(ctx, txs.p.client.Load())
	if err != nil || len(resp.TransactionStates) == 0 { // brokers before 3.0 lack the request
		return
	}

	state := resp.TransactionStates[0]
	if state.State != "PrepareCommit" && state.State != "PrepareAbort" || len(state.Topics) == 0 {
		return
	}
	if txs.ending.startMillis != state.StartTimestamp {
		txs.ending = endingTransaction{startMillis: state.StartTimestamp}
		return
	}

	var names []string
	for _, t := range state.Topics { // those whose markers are unconfirmed, which can include healthy ones
		for _, partition := range t.Partitions {
			names = append(names, fmt.Sprintf("%s-%d", t.Topic, partition))
		}
	}

	slices.Sort(names)
	partitions := strings.Join(names, ",")
	txs.p.failures.record(Refusal{
		Reason: kerr.ConcurrentTransactions.Message,
		Text:   "the last transaction cannot end until these partitions are available: " + partitions,
	})

	if !txs.ending.warned {
		txs.ending.warned = true
		txs.p.log.Warn("kafka cannot end the last transaction, which blocks all topics", "transactional_id", id, "partitions", partitions,
			"reason", kerr.ConcurrentTransactions.Message,
			"remedy", "at least one of these partitions has no leader or too few in-sync replicas: restart its brokers, "+
				"or lower a min.insync.replicas that exceeds its replication factor; pausing its topic does not help")
	}
}
