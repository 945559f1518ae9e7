package cli

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"walrelay/config"
)

const (
	logWriteTimeout = time.Second // how long the relay waits for a line to be written
	maxQueuedLines  = 1000
)

// LogQueue keeps a blocked log from stopping the relay. Writes are synchronous, so that a crash loses no line, until
// one blocks for logWriteTimeout. Lines are then queued, and dropped if the queue is full, until the reader has caught up.
type LogQueue struct {
	out    io.Writer
	format string // of the line that reports the dropped ones

	queued  atomic.Int64 // unfinished writes
	dropped atomic.Int64 // lines that are not reported yet

	mu   sync.Mutex
	last chan struct{} // closed when all writes have finished
}

func NewLogQueue(out io.Writer, format string) *LogQueue {
	q := &LogQueue{out: out, format: format, last: make(chan struct{})}
	close(q.last)
	return q
}

func (q *LogQueue) Write(line []byte) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()

	queued := q.queued.Load()
	if queued >= maxQueuedLines || q.dropped.Load() > 0 {
		if q.dropped.Add(1) == 1 {
			q.enqueueLocked(q.reportDropped)
		}
		return len(line), nil
	}

	line = bytes.Clone(line)
	q.enqueueLocked(func() { _, _ = q.out.Write(line) }) // an error could only be reported to the log
	if queued == 0 {
		q.waitLocked()
	}
	return len(line), nil
}

// Finish calls write after the queued lines, and waits for all of them for at most logWriteTimeout.
func (q *LogQueue) Finish(write func()) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.enqueueLocked(write)
	q.waitLocked()
}

// enqueueLocked calls write after all earlier ones. A blocked write cannot be cancelled, so nothing joins its goroutine.
func (q *LogQueue) enqueueLocked(write func()) {
	previous := q.last
	done := make(chan struct{})
	q.last = done
	q.queued.Add(1)

	go func() {
		<-previous
		write()
		q.queued.Add(-1)
		close(done)
	}()
}

func (q *LogQueue) waitLocked() {
	select {
	case <-q.last:
	case <-time.After(logWriteTimeout):
	}
}

func (q *LogQueue) reportDropped() {
	NewLogger(config.Log{Format: q.format}, q.out).Warn("log lines were dropped because standard error was blocked", "lines", q.dropped.Swap(0))
}
