package inbox

import (
	"context"
	"time"
)

const defaultShutdownTimeout = 10 * time.Second

// gracefully returns the context of a transaction. It ends with stop, unless the handler has started by then, in which case it
// ends a timeout later. Call start before the handler, which must not run if that fails, and end after the transaction.
func gracefully(stop context.Context, timeout time.Duration) (ctx context.Context, start func() error, end func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(stop))
	detach := context.AfterFunc(stop, cancel)

	start = func() error {
		if !detach() || stop.Err() != nil {
			return stop.Err()
		}
		detach = context.AfterFunc(stop, func() {
			select {
			case <-time.After(timeout):
				cancel()
			case <-ctx.Done():
			}
		})
		return nil
	}
	end = func() {
		detach()
		cancel()
	}
	return ctx, start, end
}
