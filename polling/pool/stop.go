package pool

import (
	"context"
	"time"

	"walrelay/internal/timing"
)

// pgx closes a connection if the context of a statement ends, which would end the sessions of all
// tables of the worker. A session therefore notices a shutdown or an abort only between its turns.
// Turns are short unless the connection hangs, and EnforceAbort handles that.

const (
	abortGrace = time.Second
	abortPoll  = 50 * time.Millisecond
)

// BetweenTurns returns a context that ends with ctx, or with the turn that the table then has.
func (t *Table) BetweenTurns(ctx context.Context) (context.Context, context.CancelFunc) {
	later, cancel := context.WithCancel(context.WithoutCancel(ctx))
	if ctx.Err() != nil && !t.hasTurn() {
		cancel()
	}

	stop := context.AfterFunc(ctx, func() {
		t.stop.Lock()
		defer t.stop.Unlock()
		if t.hasTurn() {
			t.stop.deferred = append(t.stop.deferred, cancel)
		} else {
			cancel()
		}
	})

	return later, func() { stop(); cancel() }
}

// setHolder starts or ends the table's turn.
func (t *Table) setHolder(holder *Table) {
	t.stop.Lock()
	defer t.stop.Unlock()

	t.worker.holder.Store(holder)
	for _, cancel := range t.stop.deferred {
		cancel()
	}
	t.stop.deferred = nil
}

// EnforceAbort runs until ctx is cancelled. From abortGrace after abortCtx has ended, it breaks a
// connection that has kept the table waiting for that long.
func (t *Table) EnforceAbort(ctx, abortCtx context.Context) {
	select {
	case <-ctx.Done():
	case <-abortCtx.Done():
		for wait := abortGrace; timing.Sleep(ctx, wait) == nil; wait = abortPoll {
			t.worker.breakIfBusy(t, abortGrace)
		}
	}
}
