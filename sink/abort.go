package sink

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// abort ends a failed transaction, or one with an unknown outcome. It moves the queued entries to
// txs.open so that they fail too, and returns the first error since Resume for all their Ackers.
func (txs *transactions) abort(ctx context.Context, err error) error {
	// Aborted records use up the quota too, so a transaction of this size might never commit.
	if errors.Is(err, ErrOverQuota) && txs.failure() == nil {
		txs.pacing.timedOut()
	}

	txs.fail(err)
	_, _ = txs.take(math.MaxInt)

	client := txs.p.client.Load()
	timeoutCtx, done := context.WithTimeout(ctx, abortTimeout)
	defer done()

	if txs.awaitPromises(timeoutCtx) != nil {
		txs.discardClient(ctx, client)
	} else if txs.id() != "" {
		// kgo refuses this after a commit with an unknown outcome. Resume or Kafka's timeout then ends the transaction.
		_ = client.EndTransaction(timeoutCtx, kgo.TryAbort)
	}

	txs.metrics.aborted.Add(1)
	if isFenced(err) {
		txs.p.log.Warn("kafka fenced the transactional producer", "transactional_id", txs.id(), "error", err,
			"possible_cause", fmt.Sprintf("another relay became the leader, a transaction exceeded %v, "+
				"Kafka expired the transactional id of an idle relay, or a relay for a copy of this database uses the same KAFKA_TRANSACTIONAL_ID", TransactionTimeout))
	}

	return txs.failure()
}

// failure returns the first error since the last Resume.
func (txs *transactions) failure() error {
	txs.mu.Lock()
	defer txs.mu.Unlock()
	return txs.mu.err
}

// discardClient closes the client, which is the only way to fail its in-flight records, and creates
// another for topic lookups. The new client cannot fence another relay: it produces nothing, and so
// requests no producer id.
func (txs *transactions) discardClient(ctx context.Context, client *kgo.Client) {
	client.Close()
	timeoutCtx, done := context.WithTimeout(context.WithoutCancel(ctx), promiseTimeout)
	defer done()

	if txs.awaitPromises(timeoutCtx) != nil {
		txs.p.log.Warn("the kafka client reported no result for some records: retrying them", "records", txs.inFlight.Swap(0))
		txs.p.pool.used.Add(-txs.clientBytes.Swap(0)) // their entries never return to the pool
	}
	if ctx.Err() != nil {
		return
	}

	if replacement, err := txs.p.newClient(); err == nil {
		txs.p.client.Store(replacement)
	}
}

// isFenced reports whether the producer epoch was superseded, by another producer, a transaction
// timeout or the expiry of the transactional id. The error does not reliably tell which.
func isFenced(err error) bool {
	codes := []error{kerr.ProducerFenced, kerr.InvalidProducerEpoch, kerr.InvalidProducerIDMapping, kerr.InvalidTxnState}
	return slices.ContainsFunc(codes, func(code error) bool { return errors.Is(err, code) })
}
