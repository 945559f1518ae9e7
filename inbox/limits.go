package inbox

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"
)

// defaultTransactions is the limit for a pool of unlimited or unknown size. It is about a third of
// PostgreSQL's default max_connections.
const defaultTransactions = 32

// maxTransactions leaves one connection free, or handlers that query the pool would deadlock. A pool of
// two is used in full, or one slow handler would stop all partitions.
func maxTransactions(poolSize int) int {
	switch {
	case poolSize <= 0:
		return defaultTransactions
	case poolSize <= 2:
		return poolSize
	}
	return poolSize - 1
}

// transactionLimit is shared by the Consumers of an Inbox.
type transactionLimit struct {
	poolSize  func() int   // zero is unlimited or unknown
	consumers atomic.Int32 // that are running

	mu    sync.Mutex
	size  int
	slots *semaphore.Weighted
}

// current returns the semaphore and its capacity for the pool's present size, which database/sql can change at any time.
func (l *transactionLimit) current() (*semaphore.Weighted, int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if size := maxTransactions(l.poolSize()); size != l.size {
		l.size = size
		l.slots = semaphore.NewWeighted(int64(size))
	}
	return l.slots, l.size
}

// allowsRetry reports whether one of a consumer's transactions would remain for new events if one partition's
// retry and the retry pass of each consumer were all slow.
func (l *transactionLimit) allowsRetry(transactions int) bool {
	return transactions > int(l.consumers.Load())+1
}

// limitedBy returns a copy of the inbox whose transactions each hold one of slots, and get them in the
// order of their arrival. Nesting these transactions can deadlock.
func (in *Inbox[Tx]) limitedBy(slots *semaphore.Weighted) *Inbox[Tx] {
	limited := *in
	limited.begin = func(ctx context.Context, do func(Tx) error) error {
		if err := slots.Acquire(ctx, 1); err != nil {
			return err
		}
		defer slots.Release(1)
		return in.begin(ctx, do)
	}
	return &limited
}

// handlerLock lets one handler run at a time, until it is disabled. Acquire it before the transaction
// begins, or a waiter could hold a connection or a claim that the holder needs.
type handlerLock struct {
	held     chan struct{}
	disabled chan struct{}
}

func newHandlerLock() *handlerLock {
	return &handlerLock{held: make(chan struct{}, 1), disabled: make(chan struct{})}
}

func (l *handlerLock) acquire(ctx context.Context) (release func(), err error) {
	select {
	case l.held <- struct{}{}:
		return func() { <-l.held }, nil
	case <-l.disabled:
		return func() {}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// yield leaves the lock to the partition for a while. Dead letters that fail slowly, as with a timeout,
// would otherwise hold it nearly all the time.
func (l *handlerLock) yield(ctx context.Context, pause time.Duration) {
	select {
	case <-time.After(pause):
	case <-l.disabled:
	case <-ctx.Done():
	}
}

// disable also ends the current waits. It may be called only once.
func (l *handlerLock) disable() { close(l.disabled) }
