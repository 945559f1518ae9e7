package leader

import (
	"context"
	"time"
)

// A leader that cannot publish finds a successor through two more advisory locks. They are only
// signals: they never authorize publishing, and they are free while the leader is healthy.
const (
	requestNamespace = 0x7779
	offerNamespace   = 0x777a
)

// RequestInterval is how often a standby checks for a takeover request.
const RequestInterval = 5 * time.Second

// Request returns the lock that a leader holds while it wants a standby to take over.
func (l *Lock) Request() *Lock { return l.signal(requestNamespace) }

// Offer returns the lock that a standby holds while it is able to answer a Request.
func (l *Lock) Offer() *Lock { return l.signal(offerNamespace) }

func (l *Lock) signal(namespace int64) *Lock {
	return &Lock{conn: l.conn, key: namespace<<48 | l.key&(1<<48-1)}
}

// checkRequest calls OnRequest if the leader wants a standby to take over.
func (l *Lock) checkRequest(ctx context.Context) error {
	if l.OnRequest == nil {
		return nil
	}
	free, err := l.Request().IsFree(ctx)
	if err == nil && !free {
		l.OnRequest()
	}
	return err
}
