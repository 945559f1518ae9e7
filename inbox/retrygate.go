package inbox

import (
	"sync"
	"time"
)

const (
	// retryPause is how long after a failure the partitions leave failed dead letters to the retry pass.
	retryPause = 2 * time.Second
	// After a retry that fails slowly, as with a timeout, the pause is this multiple of its duration.
	// One bad event of a busy key would otherwise take most of its partition's time.
	slowRetryFactor = 10
	// maxTurnWait is how long a partition waits for the retries of the others. A longer wait counts as a slow failure.
	maxTurnWait = 500 * time.Millisecond
)

// retryGate lets one partition at a time retry a dead letter that has failed. With a limit for each partition,
// dead letters that time out could together hold all transactions, and stop the healthy keys. The Consumers of an Inbox share it.
type retryGate struct {
	turn chan struct{}

	mu      sync.Mutex
	opensAt time.Time
}

func newRetryGate() *retryGate { return &retryGate{turn: make(chan struct{}, 1)} }

// enter reports whether the caller may retry. It must then call leave.
func (g *retryGate) enter() bool {
	if g.closed() {
		return false
	}

	select {
	case g.turn <- struct{}{}:
	case <-time.After(maxTurnWait):
		g.closeFor(slowRetryFactor * maxTurnWait)
		return false
	}

	if g.closed() { // the previous retry has failed
		g.leave()
		return false
	}
	return true
}

func (g *retryGate) leave() { <-g.turn }

func (g *retryGate) closed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return time.Now().Before(g.opensAt)
}

// closeFor never shortens a pause that has begun.
func (g *retryGate) closeFor(pause time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if at := time.Now().Add(pause); at.After(g.opensAt) {
		g.opensAt = at
	}
}
