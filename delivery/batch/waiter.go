package batch

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
)

// Awaited lists what ends Waiter.Await. A channel may be nil.
type Awaited struct {
	Acked, Stop, Also <-chan struct{}

	VerifyIn time.Duration // when the lock must be verified, unless the host does that itself
	Bytes    int64         // the memory that the batch holds meanwhile
}

// Waiter lets other tables use a shared connection while this one waits.
type Waiter interface {
	// Wait waits for up to d while no record is in flight. Other tables may use the connection
	// meanwhile. If ctx ends it returns ctx.Err(). After any other error the session must end.
	Wait(ctx context.Context, d time.Duration) error

	// Await waits while records are in flight, until one of the events. Other tables may use the
	// connection meanwhile. It reports whether the caller must verify the advisory lock.
	Await(abortCtx context.Context, events Awaited) (verify bool, err error)
}

// PolledRows is told what a later stream must know about the rows of a batch.
type PolledRows interface {
	// StorePolled receives published rows before they are settled, if the session has walrelay_state.
	StorePolled(context.Context, *pgx.Conn, []checkpoint.Pending) error
	// PolledRowDeleted is called if the application has deleted a row before it was marked.
	PolledRowDeleted()
}
