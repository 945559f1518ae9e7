// Package retry works on the dead letters of one outbox, for polling and streaming sessions alike.
// Users may not rely on this package.
//
// At the start of a session, Retrier.Run purges expired dead letters, applies discard requests, corrects the stored topics
// and keys, publishes the dead letters that nothing blocks, and loads what the session must know about the others. It can
// leave a large retry or discard to the session, as a delivery.BackgroundRetry. Package delivery creates the dead letters.
package retry

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/delivery/batch"
	"walrelay/postgres/table"
)

// Batches publishes batches before a session reads rows, and shows them in the state of its source.
// Only the active session's goroutine calls it.
type Batches interface {
	// Borrow wraps a connection that the caller continues to own. lock verifies the advisory lock, and is nil if conn holds it.
	Borrow(ctx context.Context, conn *pgx.Conn, lock func(context.Context) error) (*batch.LockedConn, error)
	// PublishNext reads, publishes and settles one batch. It returns nil if there were no rows.
	PublishNext(stopCtx, abortCtx context.Context, p *batch.Publisher, filter []byte) (*batch.Batch, error)
	// YieldToPause returns delivery.ErrOperatorRequest if that batch was delayed, and the session should end to apply a pause.
	YieldToPause(context.Context, *batch.Publisher, *batch.Batch) error
}

// Options configures a Retrier.
type Options struct {
	Shared    *delivery.Shared
	Batches   Batches
	Waiter    batch.Waiter
	BatchRows int
	Polls     func() bool   // reports whether the active session is polling
	Record    *batch.Record // the checkpoint record of all batches, in exactly-once

	Configured *table.Outbox // for operations that must respect RELAY_AFTER_PUBLISH=keep
	Marking    *table.Outbox // the same outbox, in which mark stands for keep
}

// Retrier lasts for the process. Only the active session's goroutine may use it.
type Retrier struct {
	Options

	// remainder is set if a background retry has left its last dead letters to the next session. That session checks the
	// table, so an outdated value is harmless. It must survive delivery.Shared.Admit, or relays that take turns would each
	// find the work and never do it.
	remainder bool

	// A statement that times out can cost the session its advisory lock, so the next one must not repeat it.
	slowDiscard bool      // the current discard leaves its outbox rows
	nextPurge   time.Time // zero unless a purge has failed

	warnedUnreadable bool
}

// New returns a Retrier without connecting.
func New(o Options) *Retrier { return &Retrier{Options: o} }
