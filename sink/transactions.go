package sink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"walrelay/checkpoint"
)

// transactions implements exactly-once delivery. Events and the checkpoint that records them as
// published are committed in one Kafka transaction, and Ackers are called only after it has ended.
//
// Produce only queues entries, up to the relay's in-flight limit. The goroutine of run passes them
// to the client in order and commits. After any error all records fail until Resume has read the
// committed checkpoint.
type transactions struct {
	p        *Producer
	metrics  transactionMetrics
	wake     chan struct{} // signaled when a record is queued or a commit is requested
	finished chan struct{} // signaled after a transaction's Ackers have been called

	ending endingTransaction // belongs to Producer.monitor

	mu struct {
		sync.Mutex
		queue     []*Entry
		failed    []failedRecord // of the current transaction
		commitNow bool
		id        string // the transactional id; empty before the first Resume
		err       error  // if set, all records fail until the next Resume
	}

	// busy is a cancelable mutex for the fields below. run holds it during a transaction, and
	// Resume while it starts a session. Either can replace the client.
	busy        chan struct{}
	open        []receipt // records of the current transaction
	unsent      []*Entry  // those that the client has not received
	size        int
	pacing      pacing
	route       commitRoute
	hints       *hints        // of the current client
	known       *knownCluster // from the start of a renewal until it or Resume succeeds
	inFlight    atomic.Int64  // records whose promise has not been called
	clientBytes atomic.Int64  // memory of their entries
	drained     chan struct{} // signaled when inFlight reaches 0
	errs        chan error    // the transaction's first failure
	last        struct {      // the last entry that was committed
		to    checkpointSaver
		token uint64
	}
	committedAt time.Time         // when the last transaction was committed
	saved       checkpoint.Record // the last checkpoint; its slices are reused
	encoded     []byte
}

// A checkpointSaver is an Acker that can compute the checkpoint from which to resume after a record. token is
// the value that was passed to Produce with that record.
type checkpointSaver interface {
	Acker
	Save(token uint64, to *checkpoint.Record)
}

const (
	// Kafka aborts an open transaction after this time. It bounds how long read_committed consumers
	// are blocked if the relay dies without a successor.
	TransactionTimeout = 15 * time.Second

	// idleDelay is the time without events after which checkpointIdle runs.
	idleDelay = time.Second

	// Kafka acknowledges a commit before it has written all markers. A transaction that begins in
	// that interval is delayed by 20 ms (add.partitions.to.txn.retry.backoff.ms), so unless a hint
	// has succeeded, a short pause is cheaper. On one busy broker, 80-95% of consecutive transactions
	// were delayed without a pause, 5% with 2 ms, and under 1% with 4 ms.
	markerDelay = 4 * time.Millisecond

	// commitTimeout limits a commit, which kgo would resend forever. It exceeds TransactionTimeout,
	// so that the relay does not give up on a transaction that Kafka may still commit.
	commitTimeout = 2 * TransactionTimeout

	abortTimeout = time.Second // if an abort takes longer, Kafka times the transaction out

	promiseTimeout = 5 * time.Second // for a closed client to call its remaining promises
)

var (
	errNotResumed   = errors.New("exactly-once: a record was produced before Resume")
	errTopicChanged = errors.New("a topic was deleted or recreated, or its partitions or limits changed: restarting the session")
)

func newTransactions(p *Producer) *transactions {
	txs := &transactions{
		p:        p,
		metrics:  newTransactionMetrics(),
		wake:     make(chan struct{}, 1),
		finished: make(chan struct{}, 1),
		drained:  make(chan struct{}, 1),
		errs:     make(chan error, 1),
		busy:     make(chan struct{}, 1),
		pacing:   newPacing(p.pool.limit),
		hints:    new(hints),
	}

	txs.mu.err = errNotResumed
	return txs
}

// submit queues an outstanding entry for the next transaction.
func (txs *transactions) submit(e *Entry) {
	txs.mu.Lock()
	txs.mu.queue = append(txs.mu.queue, e)
	txs.mu.Unlock()
	notify(txs.wake)
}

// sendNow requests a commit as soon as the queued records have been produced.
func (txs *transactions) sendNow() {
	txs.mu.Lock()
	txs.mu.commitNow = true
	txs.mu.Unlock()
	notify(txs.wake)
}

// fail makes all records fail until the next Resume. The first error is kept.
func (txs *transactions) fail(err error) {
	txs.mu.Lock()
	defer txs.mu.Unlock()

	txs.mu.err = cmp.Or(txs.mu.err, err)
}

// flush waits until nothing is outstanding.
func (txs *transactions) flush(ctx context.Context) error {
	for txs.p.Outstanding() > 0 {
		txs.sendNow()
		select {
		case <-txs.finished:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// run commits transactions until ctx is canceled, then fails the queued records. Cancellation
// closes the client, because some of kgo's transactional calls cannot be interrupted otherwise.
func (txs *transactions) run(ctx context.Context) error {
	closed := make(chan struct{})
	context.AfterFunc(ctx, func() {
		defer close(closed)
		txs.p.client.Load().Close()
	})
	defer func() { <-closed }()

	idle := time.NewTimer(0)
	defer idle.Stop()

	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-txs.wake:
			for ctx.Err() == nil && txs.queued() {
				txs.transact(ctx)
			}
			idle.Reset(idleDelay)
		case <-idle.C:
			if txs.checkpointIdle(ctx) {
				idle.Reset(idleDelay)
			}
		}
	}

	txs.fail(ctx.Err())
	if txs.queued() {
		txs.transact(ctx)
	}

	return nil
}

func (txs *transactions) queued() bool {
	txs.mu.Lock()
	defer txs.mu.Unlock()
	return len(txs.mu.queue) > 0
}

// transact runs one transaction and reports its outcome.
func (txs *transactions) transact(ctx context.Context) {
	txs.busy <- struct{}{}
	defer func() { <-txs.busy }()

	if !txs.p.ThrottledSince().IsZero() {
		txs.pacing.congested()
	}

	began := time.Now()
	err := txs.fillAndCommit(ctx)
	if err != nil && time.Since(began) > TransactionTimeout {
		txs.pacing.timedOut()
	}

	if err == nil {
		txs.pacing.committed(txs.size, time.Since(began))
		txs.metrics.committed.Add(1)
		txs.metrics.seconds.Observe(time.Since(began).Seconds())
		last := txs.open[len(txs.open)-1]
		txs.last.to = last.acker.(checkpointSaver)
		txs.last.token = last.token
	}

	txs.finish(ctx, err)
}

func (txs *transactions) fillAndCommit(ctx context.Context) error {
	if err := txs.fill(ctx); err != nil {
		return err
	}
	last := txs.open[len(txs.open)-1]
	last.acker.(checkpointSaver).Save(last.token, txs.reset())
	return txs.commitCheckpoint(ctx)
}

// finish aborts the transaction if err is set, and calls its Ackers.
func (txs *transactions) finish(ctx context.Context, err error) {
	if err != nil {
		err = txs.abort(ctx, err)
	}
	txs.reportAll(err)
	notify(txs.finished)
}

// fill begins a transaction and produces queued records until it is time to commit.
func (txs *transactions) fill(ctx context.Context) error {
	client := txs.p.client.Load()
	commitNow, err := txs.take(txs.pacing.limit)
	if err != nil {
		return err
	}

	if err := txs.beginTransaction(client); err != nil {
		return err
	}

	requested, err := txs.awaitCoordinator(ctx, client)
	if err != nil {
		return err
	}

	commitNow = commitNow || requested
	extendUntil := time.Now().Add(txs.pacing.extension())
	timer := time.NewTimer(txs.p.cfg.TransactionInterval)
	defer timer.Stop()

	// supplied is true if, since the timer was set, the source has produced or lacked buffer space.
	for due, supplied := false, true; ; {
		supplied = supplied || len(txs.unsent) > 0
		if err := txs.produceTaken(client); err != nil {
			return err
		}

		due = due || txs.size >= transactionBytes
		if commitNow || txs.size >= txs.pacing.limit || due && !time.Now().Before(extendUntil) {
			return nil
		}

		select {
		case <-txs.wake:
		case err := <-txs.errs:
			return err
		case <-timer.C:
			if !supplied {
				extendUntil = time.Time{}
			}
			due = true
			supplied = txs.p.FreeBytes() <= 0
			timer.Reset(min(supplyCheckInterval, time.Until(extendUntil)))
		case <-ctx.Done():
			return ctx.Err()
		}

		commitNow, err = txs.take(txs.pacing.limit)
		if err != nil {
			return err
		}
	}
}

// produceTaken passes the transaction's unsent entries to the client, up to the first failure.
func (txs *transactions) produceTaken(client *kgo.Client) error {
	n := 0
	for ; n < len(txs.unsent) && len(txs.errs) == 0; n++ {
		e := txs.unsent[n]
		txs.clientBytes.Add(e.charged)
		txs.produce(client, &e.kafka, e.promise)
	}

	txs.unsent = slices.Delete(txs.unsent, 0, n)
	return txs.takeError()
}

// takeError removes and returns the transaction's first failure, or nil if there is none yet.
func (txs *transactions) takeError() error {
	select {
	case err := <-txs.errs:
		return err
	default:
		return nil
	}
}

// take moves queued entries into the transaction until it has limit bytes. It returns whether a
// commit was requested, and the error passed to fail.
func (txs *transactions) take(limit int) (commitNow bool, err error) {
	return txs.takeWhile(anyEntry, limit)
}

func anyEntry(*Entry) bool { return true }

// takeWhile is take, but stops at the first entry that does not fit. A requested commit is then left to the next call.
func (txs *transactions) takeWhile(fits func(*Entry) bool, limit int) (commitNow bool, err error) {
	txs.mu.Lock()
	defer txs.mu.Unlock()

	n := 0
	for ; n < len(txs.mu.queue) && txs.size < limit && fits(txs.mu.queue[n]); n++ {
		txs.size += txs.mu.queue[n].size
		txs.open = append(txs.open, txs.mu.queue[n].receipt)
	}

	txs.unsent = append(txs.unsent, txs.mu.queue[:n]...)
	txs.mu.queue = slices.Delete(txs.mu.queue, 0, n)
	if len(txs.mu.queue) > 0 && txs.size < limit {
		return false, txs.mu.err
	}

	commitNow = txs.mu.commitNow
	txs.mu.commitNow = commitNow && len(txs.mu.queue) > 0 // commit the entries still queued promptly too
	return commitNow, txs.mu.err
}

func (txs *transactions) produce(client *kgo.Client, r *kgo.Record, promise func(*kgo.Record, error)) {
	txs.inFlight.Add(1)
	client.Produce(context.Background(), r, promise)
}

func (txs *transactions) beginTransaction(client *kgo.Client) error {
	_ = txs.takeError() // left over from the previous transaction

	txs.route.reset()
	return client.BeginTransaction()
}

// onResult is called by every promise. The first error stops fill from producing, because kgo can
// drop the promises of records that it receives while it is failing its buffers.
func (txs *transactions) onResult(err error) {
	if err != nil {
		offer(txs.errs, err)
	}
	if txs.inFlight.Add(-1) == 0 {
		notify(txs.drained)
	}
}

func (txs *transactions) reset() *checkpoint.Record {
	txs.saved = checkpoint.Record{Unsettled: txs.saved.Unsettled[:0], Ahead: txs.saved.Ahead[:0]}
	return &txs.saved
}

// commitCheckpoint writes the checkpoint and commits the transaction.
func (txs *transactions) commitCheckpoint(ctx context.Context) error {
	client := txs.p.client.Load()
	txs.encoded = txs.saved.Append(txs.encoded[:0])
	size := len(txs.encoded)
	record := &kgo.Record{Topic: CheckpointTopic, Key: []byte(txs.id()), Value: txs.encoded}
	txs.produce(client, record, func(_ *kgo.Record, err error) {
		err = txs.p.checkQuota(err)
		if err != nil && !isFenced(err) && !errors.Is(err, ErrOverQuota) {
			// Use %v, not %w: a wrapped Kafka error could be classified as the fault of an event,
			// which would then be dead-lettered.
			err = fmt.Errorf("write the checkpoint to topic %s: %v: check that the relay's user has Write on it, and that it accepts %d bytes",
				CheckpointTopic, err, size)
		}
		txs.onResult(err)
	})

	if err := txs.await(ctx, client); err != nil {
		return err
	}

	sent := time.Now()
	limited, done := context.WithTimeout(ctx, commitTimeout)
	defer done()

	if err := client.EndTransaction(limited, kgo.TryCommit); err != nil {
		if limited.Err() != nil && ctx.Err() == nil {
			err = fmt.Errorf("kafka did not confirm it within %v: check that the transaction coordinator is running: %w", commitTimeout, err)
		}
		return fmt.Errorf("commit: %w", err) // it may have succeeded; Resume reads the outcome
	}

	txs.committedAt = time.Now()
	txs.pacing.roundTrip = txs.committedAt.Sub(sent)
	used := producerEpoch{id: record.ProducerID, number: record.ProducerEpoch}
	txs.hints.committed = &used
	txs.hints.bytes = txs.size
	if txs.route.direct() {
		return nil
	}
	return txs.afterIndirectCommit(ctx, used)
}

// await waits until all records are acknowledged or one has failed.
func (txs *transactions) await(ctx context.Context, client *kgo.Client) error {
	// The flush must last, because kgo lingers for a batch that it could not send at first, for example
	// while it was still handling the previous transaction's response.
	flushing, done := context.WithCancel(ctx)
	var flush errgroup.Group
	flush.Go(func() error { return client.Flush(flushing) })
	defer func() {
		done()
		_ = flush.Wait() // the promises have the results
	}()

	for txs.inFlight.Load() > 0 {
		select {
		case <-txs.drained:
		case err := <-txs.errs:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	return txs.takeError()
}

// awaitPromises waits until all promises have been called, with or without an error.
func (txs *transactions) awaitPromises(ctx context.Context) error {
	for txs.inFlight.Load() > 0 {
		select {
		case <-txs.drained:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (txs *transactions) id() string {
	txs.mu.Lock()
	defer txs.mu.Unlock()
	return txs.mu.id
}

// checkpointIdle commits a new checkpoint once all published rows are marked or deleted. The
// previous one still lists some as unmarked, and the next start would process them again. It
// reports whether to try again later.
func (txs *transactions) checkpointIdle(ctx context.Context) bool {
	txs.busy <- struct{}{}
	defer func() { <-txs.busy }()

	rows := func() int { return len(txs.saved.Unsettled) + len(txs.saved.Ahead) }
	if txs.last.to == nil || rows() == 0 || txs.queued() || txs.failure() != nil {
		return false
	}

	txs.last.to.Save(txs.last.token, txs.reset())
	if rows() > 0 {
		return true
	}

	if err := txs.commitOnlyCheckpoint(ctx); err != nil {
		txs.finish(ctx, fmt.Errorf("write the idle checkpoint: %w", err)) // also fails newly queued events
	}

	return false
}

func (txs *transactions) commitOnlyCheckpoint(ctx context.Context) error {
	if err := txs.beginTransaction(txs.p.client.Load()); err != nil {
		return err
	}
	return txs.commitCheckpoint(ctx)
}
