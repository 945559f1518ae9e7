package sink

import (
	"math"
	"time"
)

const (
	paceSamples = 6           // intervals between responses that make a measurement
	paceTrial   = 30          // service times within which pacing must halve a response time
	paceRetry   = 600         // service times before a trial without any effect is repeated
	paceMemory  = time.Minute // a paced broker has no queue, so pacing must end for a new measurement
	bulkBytes   = 256 << 10   // a larger request measures the bandwidth, not the service time
)

// brokerPace finds out whether produce requests queue up in a broker.
//
// While a broker has as many requests as kgo allows, the interval between its responses is its service time, and
// flushing half as often empties its queue. If its requests overlap instead, as those of a distant broker do, the
// interval is a fifth of the response time. Such a pace costs little, and ends because the responses get no faster.
type brokerPace struct {
	pending   int           // requests without a response
	latency   time.Duration // moving average of the response time
	roundTrip time.Duration // the shortest response time of any kind of request, which approximates the network's part
	saturated []time.Time   // the latest consecutive responses that came while no further request was allowed

	service    time.Duration
	measuredAt time.Time
	fastest    time.Duration // the shortest response time since measuredAt
}

// paced reports whether flushes should wait for the broker.
func (b *brokerPace) paced(now time.Time) bool {
	age := now.Sub(b.measuredAt)
	if age < paceTrial*b.service {
		return true
	}

	helped := b.fastest < requestsInFlight*b.service/2
	return helped && age < paceMemory
}

// interval returns the time between flushes that empties the queue. The broker may have become faster since the
// measurement. If it is distant, waiting for its responses would then cost a round trip for nothing.
func (b *brokerPace) interval() time.Duration { return 2 * min(b.service, b.latency-b.roundTrip) }

// answered records the response to a produce request of the given size.
func (b *brokerPace) answered(now time.Time, took time.Duration, bytes int) {
	if b.pending >= requestsInFlight && bytes < bulkBytes {
		b.measure(now)
	} else {
		b.saturated = b.saturated[:0]
	}

	b.pending--
	b.latency += (took - b.latency) / 8
	b.fastest = min(b.fastest, took)
}

// failed records a request that ended without a response. Its duration says nothing about the broker.
func (b *brokerPace) failed() {
	b.pending--
	b.saturated = b.saturated[:0]
}

// measure averages the intervals between responses, without the longest, which may be a pause of the broker.
func (b *brokerPace) measure(now time.Time) {
	b.saturated = append(b.saturated, now)
	if len(b.saturated) <= paceSamples {
		return
	}

	var longest time.Duration
	for i := range paceSamples {
		longest = max(longest, b.saturated[i+1].Sub(b.saturated[i]))
	}
	service := (now.Sub(b.saturated[0]) - longest) / (paceSamples - 1)
	b.saturated = b.saturated[:0]

	overlaps := b.fastest > (requestsInFlight-1)*service
	if overlaps && now.Sub(b.measuredAt) < paceRetry*service {
		return
	}

	b.service = service
	b.measuredAt = now
	b.fastest = math.MaxInt64
}
