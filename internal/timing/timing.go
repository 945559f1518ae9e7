// Package timing provides timers that stop when a context is canceled.
package timing

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
)

// Sleep waits for d or until ctx ends.
func Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()

	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-t.C:
		return nil
	}
}

// Every calls check after each interval, on another goroutine, until it fails or stop is called. A
// failure cancels checked. stop waits for the goroutine and returns the failure; it may be repeated.
func Every(ctx context.Context, interval time.Duration, check func(context.Context) error) (checked context.Context, stop func() error) {
	ctx, cancel := context.WithCancel(ctx)
	group, checked := errgroup.WithContext(ctx)
	group.Go(func() (err error) {
		for err == nil && Sleep(ctx, interval) == nil {
			err = check(ctx)
		}
		return err
	})
	return checked, func() error { cancel(); return group.Wait() }
}

// WithGracePeriod returns a context that is cancelled d after ctx. It lets cleanup outlive ctx
// without hanging on a dead network.
func WithGracePeriod(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	later, end := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		timer := time.AfterFunc(d, end)
		context.AfterFunc(later, func() { timer.Stop() })
	})
	return later, func() { stop(); end() }
}
