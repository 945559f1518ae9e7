package leader

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"walrelay/internal/timing"
	"walrelay/postgres"
)

const (
	// PingInterval is how often a leader uses the connection of its lock, also while it waits.
	PingInterval = IdleTimeout / 3

	// MissedPings is for how many intervals Hold waits for the response to a ping.
	MissedPings = 5

	// margin lets a request that was sent at the end of a lease reach Kafka before a takeover.
	margin = 5 * time.Second
)

// ErrExpired means that the process or its connection stalled long enough for a takeover.
var ErrExpired = errors.New("the process was stopped for longer than its lease: another relay may have taken over")

// Lease is the period for which PostgreSQL keeps the advisory lock even if this process stops
// responding, less a margin. The zero value has expired. Only the goroutine that uses the lock's
// connection may renew it; any may check it.
type Lease struct{ current atomic.Pointer[period] }

type period struct {
	from   time.Time
	length time.Duration
}

// remaining uses the larger of the monotonic and the wall-clock time. The monotonic clock stops
// while the machine is suspended, but server timeouts do not. A wall clock that jumps forward only
// causes a new session.
func (p *period) remaining(now time.Time) time.Duration {
	return p.length - max(now.Sub(p.from), now.Round(0).Sub(p.from.Round(0)))
}

func (p *period) valid() bool { return p != nil && p.remaining(time.Now()) >= 0 }

// newPeriod reduces the margin if the next renewal would otherwise be late.
func newPeriod(from time.Time, interval, timeout time.Duration) *period {
	return &period{from, timeout - min(margin, (timeout-interval)/2)}
}

// Renew records that the lock's connection was in use at from, that it is used again within interval,
// and that the server closes it after timeout of silence. It never shortens the lease.
func (l *Lease) Renew(from time.Time, interval, timeout time.Duration) {
	next := newPeriod(from, interval, timeout)
	if p := l.current.Load(); p == nil || p.remaining(from) <= next.length {
		l.current.Store(next)
	}
}

// Hold runs work and pings the acquired lock after each interval, so that the server releases it
// only if the whole process stalls. A ping extends the lease unless that has expired: another leader
// may then have come and gone. If a ping fails, Hold revokes the lease, cancels work and returns the
// error. postgres.PingIfIdle describes how work may use the lock's connection.
func (l *Lease) Hold(ctx context.Context, lock *Lock, interval time.Duration, work func(context.Context) error) (err error) {
	working, stop := timing.Every(ctx, interval, func(context.Context) error {
		requested := time.Now()
		pinged, err := postgres.PingIfIdle(ctx, lock.conn, MissedPings*interval) // stop must not cancel it, which would close the connection
		if err != nil {
			l.Revoke()
		} else if p := l.current.Load(); pinged && p.valid() {
			l.current.CompareAndSwap(p, newPeriod(requested, interval, IdleTimeout))
		}
		return err
	})
	defer func() {
		if lost := stop(); lost != nil {
			err = fmt.Errorf("ping PostgreSQL: %w", lost)
		}
	}()

	return work(working)
}

// Revoke ends the lease.
func (l *Lease) Revoke() { l.current.Store(nil) }

// Valid reports whether the lease has neither expired nor been revoked.
func (l *Lease) Valid() bool { return l.current.Load().valid() }

// Check returns ErrExpired unless the lease is valid. A session must then produce no further row,
// which could follow newer events of its key.
func (l *Lease) Check() error {
	if !l.Valid() {
		return ErrExpired
	}
	return nil
}
