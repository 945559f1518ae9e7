package leader

import (
	"sync"
	"time"
)

// Elapsed returns the larger of the monotonic and the wall-clock time between from and to. The
// monotonic clock stops while the machine is suspended, but server timeouts do not. A wall clock
// that jumps forward only causes a new session.
func Elapsed(from, to time.Time) time.Duration {
	return max(to.Sub(from), to.Round(0).Sub(from.Round(0)))
}

// Lease is the period for which PostgreSQL keeps the advisory lock even if this process stops
// responding. Afterwards another relay may be the leader. The zero value has expired. A Lease is
// safe for concurrent use.
type Lease struct {
	mu struct {
		sync.Mutex
		from   time.Time
		length time.Duration
	}
}

// Renew records that the lock's connection was in use at from, and that the server closes it after
// length of silence. It never shortens the lease.
func (l *Lease) Renew(from time.Time, length time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if Elapsed(l.mu.from, from) >= l.mu.length-length {
		l.mu.from, l.mu.length = from, length
	}
}

// Revoke ends the lease.
func (l *Lease) Revoke() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.from, l.mu.length = time.Time{}, 0
}

// Valid reports whether the lease has neither expired nor been revoked.
func (l *Lease) Valid() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return Elapsed(l.mu.from, time.Now()) <= l.mu.length
}
