package sink

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// lateResponse is how long a broker may leave a produce request unanswered before it is overdue.
	lateResponse = abandonGrace / 2

	// requestLifetime is how long a request without a response is assumed to be in transit. Linux
	// retransmits the data of a closed socket for at most about 100 s (tcp_orphan_retries).
	requestLifetime = 2 * time.Minute
)

// requestTracker follows the produce requests that were sent and not answered. Records that wait for
// a leader or for a connection are in no such request.
type requestTracker struct {
	mu      sync.Mutex
	brokers map[int32]brokerRequests
}

type brokerRequests struct {
	pending int
	since   time.Time // when the broker last responded, or else when the first pending request was sent
	lostAt  time.Time // when the client stopped waiting for a response; zero if the broker has responded since
}

func newRequestTracker() *requestTracker {
	return &requestTracker{brokers: make(map[int32]brokerRequests)}
}

// OnBrokerWrite is called by kgo after each attempt to send a request.
func (r *requestTracker) OnBrokerWrite(meta kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	r.update(meta, key, func(b *brokerRequests) {
		switch {
		case err != nil && b.pending > 0: // kgo closes the connection
			*b = brokerRequests{lostAt: time.Now()}
		case err != nil:
		case b.pending == 0:
			b.pending, b.since = 1, time.Now()
		default:
			b.pending++
		}
	})
}

// OnBrokerRead is called by kgo after each attempt to read a response.
func (r *requestTracker) OnBrokerRead(meta kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	r.update(meta, key, func(b *brokerRequests) {
		switch {
		case err == nil:
			*b = brokerRequests{pending: max(0, b.pending-1), since: time.Now()}
		case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errors.Is(err, net.ErrClosed):
			*b = brokerRequests{lostAt: time.Now()}
		default: // the broker has closed the connection, so it reads no more from it
			b.pending = 0
		}
	})
}

func (r *requestTracker) update(meta kgo.BrokerMetadata, key int16, change func(*brokerRequests)) {
	if key != int16(kmsg.Produce) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.brokers[meta.NodeID]
	change(&b)
	r.brokers[meta.NodeID] = b
}

func (r *requestTracker) overdue() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range r.brokers {
		silent := time.Since(b.since)
		if b.pending > 0 && silent >= lateResponse && silent < requestLifetime || time.Since(b.lostAt) < requestLifetime {
			return true
		}
	}
	return false
}
