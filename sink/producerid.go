package sink

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// recoverProducerID replaces the client if it cannot get a producer id. kgo caches a non-retriable
// InitProducerId error and fails all later records with it, even after the broker has recovered.
// Only topics.run calls it.
func (p *Producer) recoverProducerID(ctx context.Context) error {
	if !p.checkID.Swap(false) {
		return nil
	}

	attempt, cancel := context.WithTimeout(ctx, requestTimeout)
	_, _, err := p.client.Load().ProducerID(attempt) // returns the cached id or error, if any
	cancel()

	if ctx.Err() != nil || !isPermanent(err) {
		return ctx.Err()
	}
	return p.replaceClient(ctx, "the broker denied a producer id ("+err.Error()+")")
}

// isPermanent reports whether err is a Kafka error that kgo does not retry.
func isPermanent(err error) bool {
	kafka, ok := errors.AsType[*kerr.Error](err)
	return ok && !kafka.Retriable
}

// replaceForgottenID receives the error of a kgo log entry, and requests a new client if INVALID_PRODUCER_ID_MAPPING
// persists. Azure Event Hubs returns that code after a timeout or an upgrade. kgo retries forever with further epochs of
// the same id, and cannot cancel a batch that has timed out before, so the records must be abandoned.
func (p *Producer) replaceForgottenID(err error) {
	if errors.Is(err, kerr.InvalidProducerIDMapping) && p.idRejections.add(time.Now()) >= overdueAge {
		offer(p.abandon, "the broker no longer knows the producer id")
	}
}

// idRejectionGap ends a series of rejections. It exceeds the time for which kgo waits for a response.
const idRejectionGap = time.Minute

// idRejections is the latest series of responses that have rejected the producer id.
type idRejections struct {
	mu          sync.Mutex
	first, last time.Time
}

// add records a rejection, and returns the duration of its series.
func (r *idRejections) add(now time.Time) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()

	if now.Sub(r.last) > idRejectionGap {
		r.first = now
	}
	r.last = now
	return now.Sub(r.first)
}
