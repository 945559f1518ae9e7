package logonce

import (
	"log/slog"
	"math"
	"sync"
	"time"
)

// Messages remembers what its owner has logged. Unlike a logger's scope, it is not shared between tables, and it lasts as long as
// the owner. The zero value is ready to use, on any goroutine.
type Messages struct {
	mu       sync.Mutex
	loggedAt map[string]time.Time
}

// Warn logs a warning, unless msg has been logged.
func (m *Messages) Warn(log *slog.Logger, msg string, args ...any) {
	if m.First(msg) {
		log.Warn(msg, args...)
	}
}

// Info is Warn at the level Info.
func (m *Messages) Info(log *slog.Logger, msg string, args ...any) {
	if m.First(msg) {
		log.Info(msg, args...)
	}
}

// First records a message, and reports whether it is new.
func (m *Messages) First(msg string) bool { return m.Due(msg, math.MaxInt64) }

// Due is First for a message that becomes new again after an interval.
func (m *Messages) Due(msg string, interval time.Duration) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if at, logged := m.loggedAt[msg]; logged && time.Since(at) < interval {
		return false
	}

	if m.loggedAt == nil {
		m.loggedAt = make(map[string]time.Time)
	}
	m.loggedAt[msg] = time.Now()
	return true
}

// Logged reports whether a message has been recorded.
func (m *Messages) Logged(msg string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, logged := m.loggedAt[msg]
	return logged
}

// Forget makes a message new again.
func (m *Messages) Forget(msg string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.loggedAt, msg)
}

// Reset makes all messages new again.
func (m *Messages) Reset() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.loggedAt)
}
