// Package memory sets Go's soft memory limit from RELAY_MEMORY_LIMIT and from what the process runs.
// Users may not rely on it.
package memory

import (
	"log/slog"
	"os"
	"runtime/debug"
	"sync"

	"walrelay/config"
	"walrelay/delivery"
	"walrelay/internal/size"
	"walrelay/sink/topicdelay"
)

const (
	// outsideHeap is the memory that Go's limit does not count, mainly the executable's pages. How many
	// of those are resident depends on the kernel and its page cache. Before raising it, free as much of the live
	// heap: a long catch-up at the default limit leaves the garbage collector almost no headroom.
	outsideHeap = 32 << 20

	// minHeap leaves room for a heap at the smallest RELAY_MEMORY_LIMIT.
	minHeap = 9 << 20
)

// SetLimit sets Go's soft memory limit for a process that may use limit, unless GOMEMLIMIT is set.
func SetLimit(limit size.Bytes) {
	if os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(max(int64(limit)-outsideHeap, minHeap))
	}
}

// A Limiter adjusts the limit as relays, Kafka topics and dead letters come and go. It is safe for concurrent use.
type Limiter struct {
	settings config.Pipeline
	log      *slog.Logger

	mu struct {
		sync.Mutex
		budget budget
		warned size.Bytes // the highest need that was logged
	}
}

// NewLimiter returns a limiter for the process-wide settings of a pipeline. Call Resize first.
func NewLimiter(settings config.Pipeline, log *slog.Logger) *Limiter {
	l := &Limiter{settings: settings, log: log}
	l.mu.budget = budget{explicit: settings.SetsMemoryLimit(), container: containerLimit(os.DirFS("/"))}
	if os.Getenv("GOMEMLIMIT") != "" {
		l.mu.budget.goLimit = size.Bytes(debug.SetMemoryLimit(-1)) // a negative value only reads the limit
	}
	return l
}

// Resize sets the limit for what the process now runs.
func (l *Limiter) Resize(u config.Usage) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.mu.budget.configured = l.settings.MemoryLimit(u)
	l.mu.budget.standard = u.DefaultMemoryLimit()
	l.applyLocked()
}

// AddTopics implements sink.TopicCounter.
func (l *Limiter) AddTopics(topics, partitions int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	before := l.mu.budget
	l.mu.budget.topics += topics
	l.mu.budget.partitions += partitions

	if b := l.mu.budget; b.preferred() != before.preferred() || b.needed() != before.needed() {
		l.applyLocked()
	}
}

var _ delivery.MemoryCounter = (*Limiter)(nil) // a relay finds it by a type assertion

// AddDeadLetterBytes implements delivery.MemoryCounter.
func (l *Limiter) AddDeadLetterBytes(bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.mu.budget.deadLetters += size.Bytes(bytes)
	l.applyLocked()
}

func (l *Limiter) applyLocked() {
	b := l.mu.budget
	SetLimit(b.limitWithDeadLetters())

	if remedy := b.remedy(); remedy != "" && b.needed() > l.mu.warned {
		l.mu.warned = b.needed()
		l.log.Warn("too little memory for this many kafka partitions: garbage collection may use much more CPU",
			"topics", b.topics, "partitions", b.partitions, "remedy", topicdelay.FloodAdvice+"; otherwise "+remedy)
	}
}
