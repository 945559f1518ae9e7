package sink

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/timing"
)

// With transaction version 2, each leader adds its own partitions to a transaction. The coordinator
// replicates one such change at a time, and the other leaders retry every 20 ms. A hint adds them all
// with one AddPartitionsToTxn request, after which the coordinator answers the leaders at once.
//
// A leader also retries after 20 ms if the coordinator is still completing the previous transaction. The answer to a
// hint shows when that has happened, so a transaction that closely follows another sends one even for a single leader.
//
// No outcome depends on a hint. The coordinator ends a transaction by the version of the EndTxn request,
// or of the cluster, and every end changes the epoch, so it rejects a hint that arrives afterwards.

const (
	hintWait      = 100 * time.Millisecond // for the answer, before the records are sent without it
	hintBytes     = 256 << 10              // above this, in a transaction or its predecessor, holding records would slow a catch-up
	hintRoundTrip = 10 * time.Millisecond  // a hint costs one round trip, and usually saves at least 20 ms
	quickHints    = 3                      // repetitions without a backoff, because a single broker is done after a few round trips

	// kgo keeps an unanswered request on its connection until that times out, which delays the commit.
	hintPause     = 10 * time.Second // after a failure
	hintLongPause = 10 * time.Minute // after hintTries failures in a row
	hintTries     = 3
)

// hints is what one client knows about the use of hints. Its fields, except nearby, need transactions.busy.
type hints struct {
	nearby    atomic.Bool    // a broker has answered within hintRoundTrip
	committed *producerEpoch // of the last commit; nil before the first
	bytes     int            // of that transaction
	failures  int
	notBefore time.Time
	refused   bool
}

// OnBrokerE2E is a kgo hook.
func (h *hints) OnBrokerE2E(_ kgo.BrokerMetadata, _ int16, e2e kgo.BrokerE2E) {
	if e2e.Err() == nil && e2e.DurationE2E() <= hintRoundTrip {
		h.nearby.Store(true)
	}
}

// epoch returns the client's epoch, and whether it may send a hint. That requires a commit to have changed
// the epoch, because with the older protocol a late hint would open a transaction.
func (h *hints) epoch(ctx context.Context, client *kgo.Client) (producerEpoch, bool) {
	if h.committed == nil || !h.nearby.Load() || h.refused || time.Now().Before(h.notBefore) {
		return producerEpoch{}, false
	}

	epoch, err := currentEpoch(ctx, client)
	return epoch, err == nil && epoch != *h.committed
}

// awaitCoordinator holds the unsent entries until the coordinator has probably completed the previous transaction, and
// takes those that arrive meanwhile. Its results are those of take.
func (txs *transactions) awaitCoordinator(ctx context.Context, client *kgo.Client) (commitNow bool, err error) {
	added, commitNow, err := txs.hint(ctx, client)
	if err != nil {
		return false, err
	}

	fits := anyEntry
	if added != nil {
		fits = added.includes // another partition would need a further change of the transaction
	} else {
		_ = timing.Sleep(ctx, time.Until(txs.committedAt.Add(markerDelay)))
	}

	requested, err := txs.takeWhile(fits, txs.pacing.limit)
	return commitNow || requested, err
}

// hint announces the partitions of the unsent entries, if that helps, and returns them if the coordinator has added them.
// While that is still completing the previous transaction, it takes further entries. Its other results are those of take.
func (txs *transactions) hint(ctx context.Context, client *kgo.Client) (added partitionSet, commitNow bool, err error) {
	// No deadline, because a dial that exceeds one counts as an outage of Kafka.
	limited, done := context.WithCancel(ctx)
	defer done()
	defer time.AfterFunc(hintWait, done).Stop()

	epoch, allowed := txs.hints.epoch(limited, client)
	for try := 0; allowed && max(txs.size, txs.hints.bytes) <= hintBytes; try++ {
		partitions, leaders := txs.knownPartitions(client)
		helps := leaders > 1 || try > 0 || txs.hintBeatsPause()
		if leaders == 0 || !helps {
			break
		}

		answer := sendHint(limited, client, partitions.request(txs.id(), epoch))
		if !errors.Is(answer, kerr.ConcurrentTransactions) {
			if try == 0 || limited.Err() == nil { // a repetition may have had too little time
				txs.hints.finished(answer, txs.p.log)
			}
			if answer == nil {
				added = partitions
			}
			break
		}

		if try >= quickHints {
			_ = timing.Sleep(limited, concurrentBackoff)
		}
		allowed = limited.Err() == nil

		requested, err := txs.take(txs.pacing.limit)
		if err != nil {
			return nil, false, err
		}
		commitNow = commitNow || requested
	}
	return added, commitNow, nil
}

// hintBeatsPause reports whether a hint probably takes less time than what remains of markerDelay. Like a commit, it
// needs a round trip and a write of the coordinator, so it does not with a distant, replicated or overloaded broker.
func (txs *transactions) hintBeatsPause() bool {
	return txs.pacing.roundTrip < time.Until(txs.committedAt.Add(markerDelay))
}

// finished records the result of a hint.
func (h *hints) finished(err error, log *slog.Logger) {
	if err == nil {
		h.failures = 0
		return
	}

	h.failures++
	h.notBefore = time.Now().Add(hintPause)
	if h.failures >= hintTries {
		h.notBefore = time.Now().Add(hintLongPause)
	}

	answer, ok := errors.AsType[*kerr.Error](err)
	h.refused = ok && !answer.Retriable
	log.Debug("kafka partitions not added to the transaction in advance", "error", err, "will_retry", !h.refused)
}

// knownPartitions returns the partitions of the transaction that a hint may add, and the number of their leaders.
func (txs *transactions) knownPartitions(client *kgo.Client) (partitionSet, int) {
	partitions := partitionSet{}
	leaders := map[int32]bool{}
	add := func(topic string, partition int32) {
		if leader, _, err := client.PartitionLeader(topic, partition); err == nil && leader >= 0 {
			partitions[hintedPartition{topic, partition}] = true
			leaders[leader] = true
		}
	}

	add(CheckpointTopic, checkpointPartition)
	for _, e := range txs.unsent {
		if partition, ok := e.hintedPartition(); ok {
			add(e.Record.Topic, partition)
		}
	}
	return partitions, len(leaders)
}

type hintedPartition struct {
	topic  string
	number int32
}

// partitionSet holds the partitions of one hint.
type partitionSet map[hintedPartition]bool

func (s partitionSet) includes(e *Entry) bool {
	partition, ok := e.hintedPartition()
	return ok && s[hintedPartition{e.Record.Topic, partition}]
}

func (s partitionSet) request(transactionalID string, epoch producerEpoch) *kmsg.AddPartitionsToTxnRequest {
	byTopic := map[string][]int32{}
	for p := range s {
		byTopic[p.topic] = append(byTopic[p.topic], p.number)
	}

	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.TransactionalID = transactionalID
	req.ProducerID = epoch.id
	req.ProducerEpoch = epoch.number
	for topic, numbers := range byTopic {
		req.Topics = append(req.Topics, kmsg.AddPartitionsToTxnRequestTopic{Topic: topic, Partitions: numbers})
	}
	return req
}

// hintedPartition returns the partition that kgo will choose, if that is known and has several replicas.
// Kafka cannot abort while an added partition lacks a leader, and a sole replica may have failed unnoticed.
func (e *Entry) hintedPartition() (int32, bool) {
	info := e.topic.info.Load()
	switch {
	case info == nil || info.replicas < 2:
		return 0, false
	case e.Record.Placed:
		return e.Record.Partition, true
	}
	return e.p.cfg.Partitioner.Partition(e.Record.Key, info.partitions)
}

// sendHint returns the error of the request, or that of the partition which has failed it.
func sendHint(ctx context.Context, client *kgo.Client, req *kmsg.AddPartitionsToTxnRequest) error {
	resp, err := req.RequestWith(ctx, client)
	if err != nil {
		return err
	}

	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			if p.ErrorCode != 0 && p.ErrorCode != kerr.OperationNotAttempted.Code {
				return kerr.ErrorForCode(p.ErrorCode)
			}
		}
	}
	return nil
}
