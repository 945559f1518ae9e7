// Package fleet runs a command on many tables of OUTBOX_TABLES, with a bounded number of connections.
// A table that fails is named and does not stop the others.
package fleet

import (
	"context"
	"sync"
)

// Workers is how many tables are handled at a time. Each uses one PostgreSQL connection.
const Workers = 4

// Each calls do for every item, at most Workers at a time. It passes the results to done in the order
// of items, on the caller's goroutine. A slow item delays the later calls of done, but not those of do.
// After ctx is done, the remaining items get its error.
func Each[Item, Result any](ctx context.Context, items []Item, do func(Item) (Result, error), done func(Item, Result, error)) {
	type outcome struct {
		result Result
		err    error
	}

	next := make(chan int, len(items))
	outcomes := make([]chan outcome, len(items))
	for i := range items {
		outcomes[i] = make(chan outcome, 1)
		next <- i
	}

	close(next)
	var group sync.WaitGroup
	for range Workers {
		group.Go(func() {
			for i := range next {
				o := outcome{err: ctx.Err()}
				if o.err == nil {
					o.result, o.err = do(items[i])
				}
				outcomes[i] <- o
			}
		})
	}

	for i, item := range items {
		o := <-outcomes[i]
		done(item, o.result, o.err)
	}
	group.Wait()
}
