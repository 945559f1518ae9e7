package inbox

import (
	"context"
	"time"
)

const defaultShutdownTimeout = 10 * time.Second

// withGrace returns a context that ends a timeout after stop.
func withGrace(stop context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	context.AfterFunc(stop, func() {
		select {
		case <-time.After(timeout):
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, cancel
}

// gracefully returns the context of a transaction. It ends with stop, unless the handler has started by then, in which case it
// ends with grace. Call start before the handler, which must not run if that fails, and end after the transaction.
func gracefully(stop, grace context.Context) (ctx context.Context, start func() error, end func()) {
	ctx, cancel := context.WithCancel(grace)
	detach := context.AfterFunc(stop, cancel)

	start = func() error {
		detach()
		return stop.Err()
	}
	end = func() {
		detach()
		cancel()
	}
	return ctx, start, end
}
