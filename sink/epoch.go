package sink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Before transaction version 2 (KIP-890), all transactions of a producer share an epoch, so Kafka
// cannot tell to which of them a commit belongs. That can lose events in two ways:
//
//   - A connection breaks while it carries a commit, and kgo commits on another. The first request
//     arrives during the next transaction, and commits its checkpoint without its events (KAFKA-17754).
//   - The commit goes to a former coordinator that does not know of its successor. That broker takes
//     it for a duplicate of the previous commit, and confirms it although the transaction is still open.

// producerEpoch identifies one incarnation of a transactional producer.
type producerEpoch struct {
	id     int64
	number int16
}

func currentEpoch(ctx context.Context, client *kgo.Client) (producerEpoch, error) {
	id, number, err := client.ProducerID(ctx)
	return producerEpoch{id: id, number: number}, err
}

// commitRoute observes how a commit travels. It is a kgo hook.
type commitRoute struct {
	addedAt  atomic.Int64 // 1 + the broker that last received the transaction's partitions from us; 0 if none has
	requests atomic.Int32
	strayed  atomic.Bool // a request went to another broker than that
}

// OnBrokerWrite is called before kgo handles the response, which is not true of OnBrokerE2E.
func (r *commitRoute) OnBrokerWrite(broker kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	node := 1 + int64(broker.NodeID)
	switch kmsg.Key(key) {
	case kmsg.AddPartitionsToTxn:
		r.addedAt.Store(node)
	case kmsg.EndTxn:
		r.requests.Add(1)
		if addedAt := r.addedAt.Load(); addedAt != 0 && addedAt != node {
			r.strayed.Store(true)
		}
	}
}

// reset prepares for the next transaction.
func (r *commitRoute) reset() {
	r.addedAt.Store(0)
	r.requests.Store(0)
	r.strayed.Store(false)
}

// direct reports whether the commit was written once, to the broker that knows the transaction.
func (r *commitRoute) direct() bool { return r.requests.Load() == 1 && !r.strayed.Load() }

var errOtherCheckpoint = errors.New("kafka confirmed the commit, but has another checkpoint")

// afterIndirectCommit ensures that no further transaction has the epoch of a confirmed commit that was
// not direct. It returns an error if that commit may not have taken effect, which Resume then finds out.
func (txs *transactions) afterIndirectCommit(ctx context.Context, used producerEpoch) error {
	cause := txs.leaveEpoch(ctx, used)
	if cause == nil {
		return nil
	}

	err := fmt.Errorf("renew the producer epoch after a resent commit: %v", cause) // not %w, because no event is at fault
	if txs.route.strayed.Load() || errors.Is(cause, errOtherCheckpoint) {
		return err
	}

	txs.fail(err) // the commit counts, but later records must wait for Resume
	return nil
}

// leaveEpoch takes a new epoch within the session, so that no record fails, and checks the last checkpoint.
//
// If another relay has become the leader since the commit, that fences it, and costs it a restart of its
// session. This relay then sees a gap in the epochs, and stops producing.
func (txs *transactions) leaveEpoch(ctx context.Context, used producerEpoch) error {
	reading, stopReading := context.WithTimeout(ctx, resumeTimeout)
	defer stopReading()

	client := txs.p.client.Load()
	if epoch, err := currentEpoch(reading, client); err == nil && epoch != used {
		return nil // with version 2, the commit itself ends the epoch
	}

	txs.known = clusterOf(reading, client)
	seeds := txs.p.chooseSeeds(ctx, txs.known)
	client.Close()
	if ctx.Err() != nil {
		return ctx.Err() // run may still be closing the client, whose metrics a new one would register twice
	}

	limited, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	defer txs.p.restoreSeeds(seeds)
	epoch, err := txs.fence(limited, seeds)
	if err != nil {
		return err
	}

	value, err := txs.p.readCheckpoint(ctx, txs.p.client.Load(), txs.id())
	if err != nil {
		return fmt.Errorf("read the checkpoint from topic %s: %w", CheckpointTopic, err)
	}
	if !bytes.Equal(value, txs.encoded) {
		return errOtherCheckpoint
	}
	if epoch.id != used.id || epoch.number != used.number+1 {
		return fmt.Errorf("the epoch went from %d to %d, so another relay may have taken over", used.number, epoch.number)
	}

	txs.known = nil
	txs.p.log.Info("kafka producer epoch renewed after a resent commit", "transactional_id", txs.id())
	return nil
}
