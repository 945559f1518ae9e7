package leader

import (
	"errors"
	"sync/atomic"
	"time"
)

// ErrExpired means that the process or its connection stalled long enough for a takeover.
var ErrExpired = errors.New("the process was stopped for longer than its lease: another relay may have taken over")

// Lease is the period for which PostgreSQL keeps the advisory lock even if this process stops
// responding. Afterwards another relay may be the leader. The zero value has expired. Only the
// goroutine that uses the lock's connection may renew or revoke it; any may check it.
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

// Renew records that the lock's connection was in use at from, and that the server closes it after
// length of silence. It never shortens the lease.
func (l *Lease) Renew(from time.Time, length time.Duration) {
	if p := l.current.Load(); p == nil || p.remaining(from) <= length {
		l.current.Store(&period{from, length})
	}
}

// Revoke ends the lease.
func (l *Lease) Revoke() { l.current.Store(nil) }

// Valid reports whether the lease has neither expired nor been revoked.
func (l *Lease) Valid() bool {
	p := l.current.Load()
	return p != nil && p.remaining(time.Now()) >= 0
}

// Check returns ErrExpired unless the lease is valid. A session must then produce no further row,
// which could follow newer events of its key.
func (l *Lease) Check() error {
	if !l.Valid() {
		return ErrExpired
	}
	return nil
}
