package relay

import (
	"context"
	"math/rand/v2"
	"time"

	"walrelay/internal/timing"
)

const (
	backoffMin    = 50 * time.Millisecond
	backoffMax    = 10 * time.Second
	stableSession = 10 * time.Second // a session that lasts this long resets the backoff
	lockedDelay   = 2 * time.Second  // the least backoff after a pooled table has met a lock; a dedicated connection has waited that long
)

// backoff delays session restarts exponentially.
type backoff struct {
	next       time.Duration
	nextSwitch time.Duration // like next, for a change of mode
	switchedAt time.Time
}

func newBackoff() *backoff { return &backoff{next: backoffMin} }

func (b *backoff) reset() { b.next = backoffMin }

// wait sleeps for 50 to 100% of the current delay; the jitter keeps relays from reconnecting
// together. It returns false if ctx is cancelled first.
func (b *backoff) wait(ctx context.Context) bool { return sleepAndDouble(ctx, &b.next) }

// waitToSwitch is wait for a change of mode. Earlier failures say nothing about the new mode, so only
// changes in quick succession are delayed.
func (b *backoff) waitToSwitch(ctx context.Context) bool {
	b.reset()
	if time.Since(b.switchedAt) > stableSession {
		b.nextSwitch = backoffMin
	}

	slept := sleepAndDouble(ctx, &b.nextSwitch)
	b.switchedAt = time.Now()
	return slept
}

func sleepAndDouble(ctx context.Context, delay *time.Duration) bool {
	d := *delay/2 + rand.N(*delay/2+1)
	*delay = min(2**delay, backoffMax)
	return timing.Sleep(ctx, d) == nil
}
