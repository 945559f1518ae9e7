package inbox

import (
	"context"
	"time"
)

const defaultShutdownTimeout = 10 * time.Second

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
