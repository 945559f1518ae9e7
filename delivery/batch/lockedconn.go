package batch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/leader"
)

// errUnverified wraps the error of LockedConn.VerifyLock.
var errUnverified = errors.New("ping PostgreSQL")

// LockedConn is a connection that is used under a table's advisory lock. The caller owns both.
type LockedConn struct {
	*pgx.Conn
	Table      *Table
	Session    delivery.Session
	PID        uint32                      // of the backend; it changes behind a transaction pooler
	VerifyLock func(context.Context) error // verifies the lock on another connection; nil if Conn holds it
	VerifiedAt time.Time                   // start of the last query that verified the lock
}

// Ping keeps the connection alive, verifies the advisory lock and renews the lease.
func (c *LockedConn) Ping(ctx context.Context) error {
	ctx, done := context.WithTimeout(ctx, leader.PingInterval)
	defer done()

	requested := time.Now()
	var pid uint32
	if err := c.QueryRow(ctx, "/* walrelay:ping */ SELECT pg_backend_pid()").Scan(&pid); err != nil {
		return fmt.Errorf("ping PostgreSQL: %w", err)
	}
	if pid != c.PID {
		return postgres.PoolerError(&c.Table.Marking.Database.Config)
	}

	if c.VerifyLock != nil {
		if err := c.VerifyLock(ctx); err != nil {
			return fmt.Errorf("%w: %w", errUnverified, err)
		}
	}

	c.verified(requested)
	c.Table.OnPing(requested)
	return nil
}

// PingIfDue calls Ping if the lock was last verified leader.PingInterval ago.
func (c *LockedConn) PingIfDue(ctx context.Context) error {
	if time.Since(c.VerifiedAt) < leader.PingInterval {
		return nil
	}
	return c.Ping(ctx)
}

// renewLease extends the time for which rows may be produced, after a successful query on the
// connection that holds the advisory lock. The lease counts from the start of the query, because
// the backend may have exited and released the lock while the response was in transit.
func (c *LockedConn) renewLease(requested time.Time) {
	if c.VerifyLock == nil {
		c.verified(requested)
	}
}

// verified records that the advisory lock was held at the given time or later.
func (c *LockedConn) verified(at time.Time) {
	c.VerifiedAt = at
	c.Table.Deps.Lease.Renew(at, leader.PingInterval, leader.IdleTimeout)
}
