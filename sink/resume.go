package sink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/checkpoint"
)

// resumeTimeout limits each step of Resume. The search for the checkpoint has no limit as a whole,
// because its duration depends on what other relays have written, and a retry would take as long.
const resumeTimeout = 10 * time.Second

// concurrentBackoff is the retry delay after CONCURRENT_TRANSACTIONS. kgo's default of 20 ms is
// longer than a typical transaction.
const concurrentBackoff = 2 * time.Millisecond

// clientOptions returns nil before the first Resume, which determines the transactional id.
func (txs *transactions) clientOptions() []kgo.Opt {
	id := txs.id()
	if id == "" {
		return nil
	}

	return []kgo.Opt{
		kgo.TransactionalID(id),
		kgo.WithHooks(&txs.route, txs.hints),
		kgo.TransactionTimeout(TransactionTimeout),
		kgo.ConcurrentTransactionsBackoff(concurrentBackoff),
		kgo.RecordPartitioner(checkpointPartitioner{txs.p.cfg.Partitioner.forClient()}),
	}
}

// Resume starts an exactly-once session and returns the last committed checkpoint. shard identifies
// the outbox table in the transactional id. The caller must hold the table's advisory lock, or two
// relays would fence each other forever. No record may be outstanding.
//
// Resume first obtains a new producer epoch, which fences the previous leader and aborts its open
// transaction. It reads the checkpoint afterwards, when no other producer can change it. That can
// take long, so the caller must keep the lock's connection alive meanwhile.
func (p *Producer) Resume(ctx context.Context, shard string) (checkpoint.Record, error) {
	waiting, stopWaiting := context.WithTimeout(ctx, resumeTimeout)
	defer stopWaiting()

	ts, ok := p.mode.(*transactions)
	if !ok {
		return checkpoint.Record{}, errors.New("cannot resume: the producer is not transactional")
	}

	select {
	case ts.busy <- struct{}{}:
		defer func() { <-ts.busy }()
	case <-waiting.Done():
		return checkpoint.Record{}, fmt.Errorf("wait for the previous kafka transaction: %w", waiting.Err())
	}

	ts.startSession(p.cfg.transactionalID(shard))
	seeds := p.chooseSeeds(ctx, ts.known)
	p.client.Load().Close()

	limited, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	defer p.restoreSeeds(seeds)
	if _, err := ts.fence(limited, seeds); err != nil {
		return checkpoint.Record{}, err
	}
	if err := p.awaitTopic(limited, CheckpointTopic); err != nil {
		return checkpoint.Record{}, fmt.Errorf("open the exactly-once checkpoint topic: %w", err)
	}

	value, err := p.readCheckpoint(ctx, p.client.Load(), ts.id())
	if err != nil {
		p.topics.get(CheckpointTopic).info.Store(nil) // look it up again: it may have been deleted
		return checkpoint.Record{}, fmt.Errorf("read the checkpoint from topic %s: %w", CheckpointTopic, err)
	}

	saved, err := parseCheckpoint(ts.id(), value)
	if err != nil {
		return checkpoint.Record{}, fmt.Errorf("%w; %s", err, p.cfg.damagedCheckpointHint())
	}

	ts.known = nil
	ts.ready()
	return saved, nil
}

// fence replaces the closed client with one that has a new epoch. Kafka grants that once it has written
// the markers of the previous epoch. seeds is the result of chooseSeeds.
func (txs *transactions) fence(ctx context.Context, seeds []string) (producerEpoch, error) {
	txs.hints = new(hints)
	client, err := txs.p.newClient(seeds...)
	if err != nil {
		return producerEpoch{}, err
	}
	txs.p.client.Store(client)

	epoch, err := currentEpoch(ctx, client)
	if err != nil {
		return epoch, txs.p.producerIDError(txs.id(), err)
	}
	return epoch, nil
}

// readCheckpoint returns the last committed value of key, or nil if there is none.
func (p *Producer) readCheckpoint(ctx context.Context, client *kgo.Client, key string) ([]byte, error) {
	log, err := p.writeBarrier(ctx, client)
	if err != nil {
		return nil, err
	}

	value, err := log.last(ctx, key)
	if isDamagedLog(err) {
		return nil, fmt.Errorf("%w; the topic's data is damaged: run walrelay doctor for the fix", err)
	}
	return value, err
}

// transactionalID returns the transactional id of an outbox, which is also the key of its checkpoint.
func (c *Config) transactionalID(shard string) string { return c.TransactionalID + "-" + shard }

// parseCheckpoint decodes the result of readCheckpoint.
func parseCheckpoint(key string, value []byte) (checkpoint.Record, error) {
	if value == nil {
		return checkpoint.Record{}, nil
	}

	saved, err := checkpoint.ParseRecord(value)
	if err != nil {
		return saved, fmt.Errorf("the checkpoint %s in topic %s cannot be read: %w", key, CheckpointTopic, err)
	}
	return saved, nil
}

// damagedCheckpointHint suggests a new key. ACLs for the prefix of the old id also cover the new one.
func (c *Config) damagedCheckpointHint() string {
	return fmt.Sprintf("if the record is damaged, stop all replicas, and start them with KAFKA_TRANSACTIONAL_ID=%s-2; "+
		"they may then publish this outbox's latest events again, "+olderEventRisk, c.TransactionalID)
}

// startSession discards the state of the previous session.
func (txs *transactions) startSession(id string) {
	txs.mu.Lock()
	defer txs.mu.Unlock()

	txs.mu.id = id
	txs.mu.commitNow = false
	txs.mu.err = errNotResumed
	txs.last.to = nil
	txs.reset()
}

func (txs *transactions) ready() {
	txs.mu.Lock()
	defer txs.mu.Unlock()
	txs.mu.err = nil
}

// producerIDError adds a suggested fix to an InitProducerId error.
func (p *Producer) producerIDError(id string, err error) error {
	hint := ""
	switch {
	case errors.Is(err, kerr.TransactionalIDAuthorizationFailed):
		hint = fmt.Sprintf(": grant the relay's user Write and Describe on transactional ids that begin with %q (KAFKA_TRANSACTIONAL_ID), "+
			"or set RELAY_DELIVERY=at-least-once", p.cfg.TransactionalID)
	case errors.Is(err, kerr.ConcurrentTransactions), errors.Is(err, context.DeadlineExceeded):
		hint = ": check that all brokers are running: Kafka cannot end the previous transaction while its coordinator or one of its partitions is unavailable"
	case errors.Is(err, kerr.InvalidTransactionTimeout):
		hint = fmt.Sprintf(": raise the brokers' transaction.max.timeout.ms to %d or more, or set RELAY_DELIVERY=at-least-once", TransactionTimeout.Milliseconds())
	}
	return fmt.Errorf("begin transactions as %s: %w%s", id, err, hint)
}

// awaitTopic waits until the checkpoint topic is writable, and checks that it is compacted.
func (p *Producer) awaitTopic(ctx context.Context, name string) error {
	for t := p.topics.get(name); ; {
		if info := t.info.Load(); info != nil {
			if info.err == nil && info.minInSync > 0 && !info.compacted { // minInSync is 0 if the config is unreadable
				t.info.CompareAndSwap(info, nil) // so that the next attempt sees a corrected policy
				return fmt.Errorf("topic %s is not compacted, so Kafka would delete the checkpoint: "+
					"%s --alter --entity-type topics --entity-name %s --add-config cleanup.policy=compact", name, p.cfg.toolCommand("kafka-configs.sh"), name)
			}
			t.wanted.Store(info.err != nil) // the next lookup tries to create it again
			return info.err
		}

		p.topics.requestLookup(t)
		select {
		case <-p.wake:
		case <-ctx.Done():
			return fmt.Errorf("topic %s is not ready: %w", name, ctx.Err())
		}
	}
}
