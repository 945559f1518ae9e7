package delivery

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/leader"
)

// Pooled is the place of a table that shares a connection and the Publisher's producer with other
// tables, and may use them only during its turns. pool.Table documents the methods.
type Pooled interface {
	Open(context.Context, PooledSession) (*pgx.Conn, error)
	Acquire(ctx context.Context, lock *leader.Lock, onStandby func()) error
	Wait(context.Context, time.Duration) error
	Err() error

	Inserts() *Inserts
	UsesSlot() bool
	Woken() bool
	IdleInterval(interval time.Duration, notified bool) time.Duration
	Histogram(prometheus.Histogram) prometheus.Histogram
}

// PooledSession is what a pool needs to know about a table's session.
type PooledSession struct {
	Lease          *leader.Lease
	Channels       []string // those on which the session may listen
	OnNotification pgconn.NotificationHandler
}

// Sleep waits for up to d while no record is in flight. Other tables may use the connection
// meanwhile. It must not be used after an error.
func (s *Shared) Sleep(ctx context.Context, d time.Duration) error {
	if s.Pooled != nil {
		return s.Pooled.Wait(ctx, d)
	}
	return postgres.Sleep(ctx, d)
}
