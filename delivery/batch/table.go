package batch

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Table is what the batch readers and publishers of one outbox share. It outlives them.
type Table struct {
	Deps      *delivery.Deps
	Isolation *delivery.Isolation
	Outcomes  *delivery.Outcomes
	Settled   *delivery.Progress

	Marking  *table.Outbox // Deps.Outbox, in which mark stands for keep
	MaxRows  int           // per batch
	MaxBytes int64         // per batch
	Waiter   Waiter
	Polled   PolledRows // nil if the relay never streams
	OnRead   func(rows int, took time.Duration)
	OnPing   func(time.Time) // receives LockedConn.VerifiedAt after each ping

	Record  Record                // used only in exactly-once
	Current atomic.Pointer[Batch] // the batch in flight, or nil
	Locked  atomic.Int64          // published rows that the last attempt could not settle
	slowBy  int64                 // bytes by which a slow connection reduces MaxBytes
}

// Lender is a session that lends its connection for publishing batches, before it reads new rows.
type Lender struct {
	Session    delivery.Session
	Conn       *pgx.Conn
	Info       table.Info
	VerifyLock func(context.Context) error // verifies the advisory lock on another connection; nil if Conn holds it
}

// Polls reports whether the session polls. A stream has the lock on its replication connection.
func (l Lender) Polls() bool { return l.VerifyLock == nil }

// Borrow wraps the connection, which the lender continues to own.
func (t *Table) Borrow(ctx context.Context, from Lender) (*LockedConn, error) {
	locked := &LockedConn{Conn: from.Conn, Table: t, Session: from.Session, VerifyLock: from.VerifyLock}
	return locked, postgres.Prepared(ctx, from.Conn, "/* walrelay:pid */ SELECT pg_backend_pid()").Scan(&locked.PID)
}

// Counts returns the numbers of in-flight and unsettled rows. Any goroutine may call it.
func (t *Table) Counts() delivery.Counts {
	b := t.Current.Load()
	c := delivery.Counts{Unsettled: int(t.Locked.Load())}
	if b != nil {
		stats := b.Window.Tracker.Stats()
		c.InFlight = stats.InFlightRows
		c.Bytes = stats.InFlightBytes
		c.Unsettled += stats.Unsettled
	}
	return c
}
