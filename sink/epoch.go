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
	addedAt  atomic.Int64 // 1 + the broker that last received the transaction's partitions; 0 with version 2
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

// leaveEpoch follows a confirmed commit that was not direct. It makes sure that the next transaction has
// a new epoch, and that the commit has taken effect. After an error, Resume must find out the latter.
func (txs *transactions) leaveEpoch(ctx context.Context, used producerEpoch) error {
	limited, done := context.WithTimeout(ctx, resumeTimeout)
	defer done()

	if epoch, err := currentEpoch(limited, txs.p.client.Load()); err == nil && epoch != used {
		return nil // with version 2, the commit itself ends the epoch
	}

	epoch, value, err := txs.fenceAndRead(ctx)
	if err != nil {
		return err
	}
	if !bytes.Equal(value, txs.encoded) {
		return errors.New("kafka confirmed it, but has another checkpoint")
	}

	// Only the session knows whether the relay is still the leader.
	if epoch.id != used.id || epoch.number != used.number+1 {
		return fmt.Errorf("the producer epoch went from %d to %d, so another relay may have taken over", used.number, epoch.number)
	}

	txs.p.log.Info("kafka producer epoch renewed after a resent commit", "transactional_id", txs.id())
	return nil
}
