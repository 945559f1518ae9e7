package sink

import (
	"cmp"
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// maxHold is the longest that a flush is postponed. It is also the least linger of the kgo client, which
// therefore sends a record by itself if a flush has missed it.
const maxHold = 100 * time.Millisecond

// lingerPerPartition bounds the CPU time of timed flushes, each of which visits every partition of the client.
const lingerPerPartition = 4 * time.Microsecond

// A flusher decides when an at-least-once client sends the batches that are not full.
//
// Apache Kafka serves the requests of a connection one at a time, and each waits for the replicas. If every event
// is flushed at once, five small requests queue up, and the next event waits for them all. kgo cannot limit the
// requests of an idempotent producer, so the flusher holds the flush instead. kgo's linger would cut that short, so
// it is raised, and the flusher also implements KAFKA_LINGER.
//
// kgo calls the hooks with locks that its Flush takes. They therefore only set the timer, and nothing flushes under mu.
type flusher struct {
	p      *Producer
	linger time.Duration // 0 disables the flusher
	timer  *time.Timer   // expires at dueLocked

	partitions atomic.Int64 // of all topics that have been looked up

	mu struct {
		sync.Mutex
		brokers       map[int32]*flushTarget
		minBatchLimit int32     // of all topics so far
		hurried       bool      // a flush has been requested, and is held
		lingerUntil   time.Time // zero if no record was buffered since the last flush
		followUpAt    time.Time // for batches that kgo has skipped; an earlier flush does not replace it
	}
}

// A flushTarget is a broker as the flusher sees it.
type flushTarget struct {
	brokerPace
	buffered  bool      // it has received records since the last flush
	flushedAt time.Time // zero if it has answered all requests since
}

func newFlusher(p *Producer) *flusher {
	f := &flusher{p: p, timer: time.NewTimer(maxHold)}
	f.timer.Stop()
	f.mu.brokers = make(map[int32]*flushTarget)
	f.mu.minBatchLimit = p.cfg.MaxMessageBytes

	if p.cfg.Linger > 0 && !p.cfg.Transactional {
		f.linger = p.caller.linger
	}
	return f
}

func (f *flusher) enabled() bool { return f.linger > 0 }

func (f *flusher) effectiveLinger() time.Duration {
	return max(f.linger, min(time.Duration(f.partitions.Load())*lingerPerPartition, maxHold))
}

// run performs the flushes that are not immediate, until ctx is canceled.
func (f *flusher) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.timer.C:
			f.flushIfDue()
		}
	}
}

// sendNow flushes now, or as soon as that would not lengthen a broker's queue.
func (f *flusher) sendNow() {
	if !f.enabled() {
		return
	}

	f.mu.Lock()
	f.mu.hurried = true
	f.mu.Unlock()

	f.flushIfDue()
}

// sendSoon shortens the linger of records that have already waited for a response. The remaining delay lets all
// partitions of that response share a request.
func (f *flusher) sendSoon() {
	const delay = 250 * time.Microsecond
	if !f.enabled() {
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	now := time.Now()
	if soon := now.Add(delay); f.mu.lingerUntil.After(soon) {
		f.mu.lingerUntil = soon
		f.scheduleLocked(now)
	}
}

func (f *flusher) flushIfDue() {
	if f.beginFlush() && f.p.outstanding.Load() > 0 {
		_ = f.p.client.Load().Flush(f.p.canceled) // with a canceled context, it sends batches but does not wait
	}
}

// beginFlush reports whether a flush is due. If so, the caller must perform it.
func (f *flusher) beginFlush() bool {
	f.mu.Lock()
	defer f.mu.Unlock()

	now := time.Now()
	defer f.scheduleLocked(now)

	if due := f.dueLocked(now); due.IsZero() || due.After(now) {
		return false
	}

	f.mu.hurried = false
	f.mu.lingerUntil = time.Time{}
	if !f.mu.followUpAt.After(now) {
		f.mu.followUpAt = time.Time{}
	}

	for _, b := range f.mu.brokers {
		if b.buffered {
			b.buffered = false
			b.flushedAt = now
		}
	}
	return true
}

// dueLocked returns the time of the next flush, or the zero time if none is needed.
func (f *flusher) dueLocked(now time.Time) time.Time {
	if f.mu.hurried {
		return now.Add(f.holdLocked(now))
	}
	return cmp.Or(f.mu.lingerUntil, f.mu.followUpAt)
}

// holdLocked returns how much longer a requested flush waits for responses. A flush reaches all brokers, so a slow
// one must not hold it for more than twice the response time of another that has records.
func (f *flusher) holdLocked(now time.Time) time.Duration {
	limit := maxHold
	for _, b := range f.mu.brokers {
		if b.buffered {
			limit = min(limit, 2*b.latency)
		}
	}

	var hold time.Duration
	for _, b := range f.mu.brokers {
		wouldQueue := b.buffered && !b.flushedAt.IsZero()
		if wouldQueue && b.service < limit && b.paced(now) {
			hold = max(hold, min(b.interval(), limit)-now.Sub(b.flushedAt))
		}
	}
	return hold
}

func (f *flusher) scheduleLocked(now time.Time) {
	due := f.dueLocked(now)
	if due.IsZero() {
		f.timer.Stop()
		return
	}

	// In virtual time, a timer that has already expired can crash the race detector of Go 1.26.
	f.timer.Reset(max(due.Sub(now), time.Nanosecond))
}

func (f *flusher) brokerLocked(id int32) *flushTarget {
	b := f.mu.brokers[id]
	if b == nil {
		b = &flushTarget{brokerPace: brokerPace{roundTrip: math.MaxInt64}}
		f.mu.brokers[id] = b
	}
	return b
}

// batchLimit is called by kgo when it learns of a partition.
func (f *flusher) batchLimit(topic string) int32 {
	limit := f.p.topics.batchLimit(topic)

	f.mu.Lock()
	defer f.mu.Unlock()

	f.mu.minBatchLimit = min(f.mu.minBatchLimit, limit)
	return limit
}

// OnProduceRecordPartitioned is called by kgo when it has buffered a record.
func (f *flusher) OnProduceRecordPartitioned(_ *kgo.Record, broker int32) {
	f.mu.Lock()
	defer f.mu.Unlock()

	b := f.brokerLocked(broker)
	if b.buffered {
		return
	}
	b.buffered = true

	now := time.Now()
	if f.mu.lingerUntil.IsZero() {
		f.mu.lingerUntil = now.Add(f.effectiveLinger())
	}
	f.scheduleLocked(now)
}

// OnBrokerWrite is called by kgo after each attempt to send a request. A request takes one batch of a partition. If
// that was full, kgo lingers again for the next.
func (f *flusher) OnBrokerWrite(meta kgo.BrokerMetadata, key int16, written int, _, _ time.Duration, err error) {
	if key != int16(kmsg.Produce) || written == 0 {
		return
	}
	bytes := f.p.client.Load().BufferedProduceBytes() // without the records' framing

	f.mu.Lock()
	defer f.mu.Unlock()

	f.brokerLocked(meta.NodeID).pending++
	if err == nil && bytes >= int64(f.mu.minBatchLimit)/2 {
		f.followUpLocked(time.Now())
	}
}

// OnBrokerE2E is called by kgo when a request has ended, but before it handles the response. A flush at this moment
// skips a partition that waits for that response or for new metadata, and kgo then lingers again.
func (f *flusher) OnBrokerE2E(meta kgo.BrokerMetadata, key int16, e kgo.BrokerE2E) {
	f.mu.Lock()
	defer f.mu.Unlock()

	b := f.brokerLocked(meta.NodeID)
	produced := key == int16(kmsg.Produce) && e.BytesWritten > 0
	if e.Err() != nil {
		if produced {
			b.failed()
		}
		return
	}

	now := time.Now()
	b.roundTrip = min(b.roundTrip, e.DurationE2E())
	if key == int16(kmsg.Metadata) {
		f.followUpLocked(now)
	}
	if !produced {
		return
	}

	b.answered(now, e.DurationE2E(), e.BytesWritten)
	if b.pending == 0 {
		b.flushedAt = time.Time{}
		f.followUpLocked(now)
	}
}

// followUpLocked ensures that a flush comes no earlier than one linger from now.
func (f *flusher) followUpLocked(now time.Time) {
	f.mu.followUpAt = now.Add(f.effectiveLinger())
	f.scheduleLocked(now)
}
