// Package logonce logs a warning once, however many sessions, restarts or tables meet its cause.
package logonce

import (
	"context"
	"log/slog"
	"sync"
)

// scope is a handler that shares the keys of its warnings with the handlers derived from it.
type scope struct {
	slog.Handler
	warned *sync.Map
}

func (s scope) WithAttrs(attrs []slog.Attr) slog.Handler {
	return scope{s.Handler.WithAttrs(attrs), s.warned}
}

func (s scope) WithGroup(name string) slog.Handler { return scope{s.Handler.WithGroup(name), s.warned} }

// Scope returns a logger that starts a scope for Warn, or log if that already belongs to one.
func Scope(log *slog.Logger) *slog.Logger {
	if _, scoped := log.Handler().(scope); scoped {
		return log
	}
	return slog.New(scope{log.Handler(), new(sync.Map)})
}

// Warn logs a warning, unless a logger of the same scope has logged one with this key.
func Warn(log *slog.Logger, key, msg string, args ...any) {
	if log.Enabled(context.Background(), slog.LevelWarn) && First(log, key) {
		log.Warn(msg, args...)
	}
}

// First records a key, and reports whether it is new to the logger's scope.
func First(log *slog.Logger, key string) bool {
	s, scoped := log.Handler().(scope)
	if !scoped {
		return true
	}

	_, repeated := s.warned.LoadOrStore(key, true)
	return !repeated
}

// Forget makes a key new again. It is false if a logger of the same scope has already done so.
func Forget(log *slog.Logger, key string) bool {
	s, scoped := log.Handler().(scope)
	return !scoped || s.warned.CompareAndDelete(key, true)
}
