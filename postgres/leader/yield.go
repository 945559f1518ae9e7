package leader

import (
	"context"

	"walrelay/internal/timing"
	"walrelay/postgres"
)

// A leader that cannot publish finds a successor through two more advisory locks. They are only
// signals: they never authorize publishing, and they are free while the leader is healthy.
const (
	requestNamespace = 0x7779 // the leader wants a standby to take over
	offerNamespace   = 0x777a // a standby is able to

	requestAttempts = 5 // a standby checks for a request once in this many attempts at the lock
)

func (l *Lock) signal(namespace int64) *Lock {
	return &Lock{conn: l.conn, key: namespace<<48 | l.key&(1<<48-1)}
}

// RequestTakeover holds the request until the connection is closed, and reports whether a standby
// has answered it.
func (l *Lock) RequestTakeover(ctx context.Context) (offered bool, err error) {
	if held, err := l.signal(requestNamespace).TryAcquire(ctx); !held {
		return false, err
	}
	free, err := l.signal(offerNamespace).isFree(ctx)
	return err == nil && !free, err
}

// awaitRetry waits for a standby's next attempt at the lock. A candidate holds the offer meanwhile,
// subject to IdleTimeout, so that the leader does not yield to a standby that hangs.
func (l *Lock) awaitRetry(ctx context.Context, candidate bool) error {
	if !candidate {
		return timing.Sleep(ctx, RetryInterval)
	}

	offer := l.signal(offerNamespace)
	held, err := offer.TryAcquire(ctx) // another standby's offer serves as well
	if err != nil {
		return err
	}

	if err := timing.Sleep(ctx, RetryInterval); err != nil {
		return err
	}

	if held {
		if err := offer.Release(ctx); err != nil {
			return err
		}
	}

	if !l.limited { // the caller of AwaitFree goes on to use the connection
		_, err = postgres.QuerySimple(ctx, l.conn, limitSQL(0))
	}

	return err
}
