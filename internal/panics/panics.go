// Package panics confines a panic to one relay in a process that runs several.
package panics

import (
	"context"
	"fmt"
	"runtime/debug"
)

// Handler is called on the goroutine that panicked. It must stop the relay, whose state can no
// longer be trusted.
type Handler func(err error, stack []byte)

type handlerKey struct{}

// WithHandler returns a context in which Guard recovers panics, unless h is nil.
func WithHandler(ctx context.Context, h Handler) context.Context {
	return context.WithValue(ctx, handlerKey{}, h)
}

// Guard calls f. If ctx has a Handler, it converts a panic into an error and reports it.
func Guard(ctx context.Context, f func(context.Context) error) (err error) {
	if handle, _ := ctx.Value(handlerKey{}).(Handler); handle != nil {
		defer func() {
			if value := recover(); value != nil {
				err = fmt.Errorf("panic: %v: this is a bug, please report it with the stack trace in the log", value)
				handle(err, debug.Stack())
			}
		}()
	}
	return f(ctx)
}

// Run is Guard for a function without a result.
func Run(ctx context.Context, f func(context.Context)) {
	_ = Guard(ctx, func(ctx context.Context) error { f(ctx); return nil }) // the handler has the error
}
