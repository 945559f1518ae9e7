package sink

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A queue buffers the records of a topic that is unavailable or not yet looked up, so that other
// topics can proceed. While it has entries, topic.info is nil, so Produce returns ErrPending and no
// record can bypass the queue. topic.info is set under the queue's lock, after the queue has been
// emptied.
type queue struct {
	mu          sync.Mutex
	open        bool // Queue accepts records
	firstLookup bool // the topic's first lookup is running; Waiting and DiscardQueued skip the entries
	entries     []*Entry

	// After the broker has denied a write, one trial record tests whether that is fixed. It is sent
	// alone, because a successor could otherwise succeed and overtake it.
	trial  *topicInfo  // if set, the next record is a trial and is prepared with this metadata
	trying atomic.Bool // a trial record is in flight
}

func (q *queue) hasEntries() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.entries) > 0
}

func (q *queue) age() time.Duration {
	q.mu.Lock()
	defer q.mu.Unlock()

	if len(q.entries) == 0 {
		return 0
	}
	return time.Since(q.entries[0].queuedAt)
}

// firstLookupLimit is the size in bytes of the largest record that may be queued before its topic's
// limit is known. An oversized record would fail everything queued after it.
const firstLookupLimit = 64 << 10

// Queue buffers an entry for which Produce returned ErrPending, if its topic is unavailable or new
// to this process. The caller can then continue, so many new topics are looked up in one request.
// The record counts as Outstanding, and is sent before any later record of its topic. If the topic
// stays unavailable, the Acker receives a *TopicError.
//
// If Queue returns false, the caller keeps the entry and retries Produce after Wake. With
// exactly-once delivery Queue always returns false, because the checkpoint would advance past a
// queued record.
func (p *Producer) Queue(e *Entry, to Acker, token uint64) bool {
	q := &e.topic.queue
	q.mu.Lock()
	defer q.mu.Unlock()

	if e.generation.closed.Load() {
		return false
	}
	if !q.open || e.topic.info.Load() != nil || q.firstLookup && (e.Record.Key == nil || batchSize(&e.Record) > firstLookupLimit) {
		return false
	}
	if !e.lane.add(e) {
		return false
	}

	e.acker = to
	e.token = token
	e.queuedAt = time.Now()
	p.pool.charge(e)
	q.entries = append(q.entries, e)
	p.waiting.Add(1)

	if q.trial != nil {
		p.sendTrialLocked(q)
	}

	return true
}

// DiscardQueued discards the records queued for unavailable topics and returns their number. Their Ackers
// are not called.
func (p *Producer) DiscardQueued() (records int) { return p.discardQueued(false) }

// discardQueued implements DiscardQueued. If all is set, it includes topics in their first lookup.
func (p *Producer) discardQueued(all bool) (records int) {
	if p.waiting.Load() == 0 {
		return 0
	}

	for _, t := range p.topics.all() {
		q := &t.queue
		q.mu.Lock()
		if q.firstLookup && !all {
			q.mu.Unlock()
			continue
		}

		for _, e := range q.entries {
			p.pool.put(e)
		}

		records += len(q.entries)
		p.waiting.Add(-int64(len(q.entries)))
		q.entries = nil
		q.mu.Unlock()
	}

	return records
}

// Waiting returns the number of queued records for each unavailable topic, or nil if there are
// none.
func (p *Producer) Waiting() map[string]int {
	if p.waiting.Load()+p.trials.Load() == 0 {
		return nil
	}

	waiting := make(map[string]int)
	for _, t := range p.topics.all() {
		t.queue.mu.Lock()
		n := len(t.queue.entries)
		if t.queue.trying.Load() {
			n++
		}
		if t.queue.firstLookup {
			n = 0
		}
		t.queue.mu.Unlock()

		if n > 0 {
			waiting[t.name] = n
		}
	}

	if len(waiting) == 0 {
		return nil
	}

	return waiting
}

// OldestQueued returns how long the oldest record has waited in the queue of its topic, or 0 if there is none.
// Oldest omits such records, because they say nothing about the client's health.
func (p *Producer) OldestQueued() (age time.Duration) {
	if p.waiting.Load() == 0 {
		return 0
	}

	for _, t := range p.topics.all() {
		age = max(age, t.queue.age())
	}
	return age
}

// waitingRecords exports Waiting as a gauge. A topic has a series only while records wait for it.
type waitingRecords struct {
	p    *Producer
	desc *prometheus.Desc
}

func newWaitingRecords(p *Producer) waitingRecords {
	return waitingRecords{p, prometheus.NewDesc("walrelay_sink_records_waiting",
		"Records queued for a missing or denied topic, by topic.", []string{"topic"}, nil)}
}

func (w waitingRecords) Describe(to chan<- *prometheus.Desc) { to <- w.desc }

func (w waitingRecords) Collect(to chan<- prometheus.Metric) {
	for topic, n := range w.p.Waiting() {
		to <- prometheus.MustNewConstMetric(w.desc, prometheus.GaugeValue, float64(n), topic)
	}
}

// openQueue lets an unavailable topic queue records, if the delivery mode allows it.
func (ts *topics) openQueue(t *topic) {
	if !ts.p.mode.canQueue() {
		return
	}

	t.queue.mu.Lock()
	opened := !t.queue.open || t.queue.firstLookup
	t.queue.open = true
	t.queue.firstLookup = false
	t.queue.mu.Unlock()

	if opened {
		notify(ts.p.wake)
	}
}

// sendTrialLocked sends the first queued record alone, to test whether the topic accepts writes
// again. If that record fails validation, all queued records fail and the queue closes. The retry
// then goes through Produce, which rejects only the invalid record.
func (p *Producer) sendTrialLocked(q *queue) {
	if len(q.entries) == 0 || !p.selectQueuedSchemas(q.entries[:1]) || !p.addOutstanding() {
		return
	}

	e := q.entries[0]
	if err := p.prepareQueued(e, q.trial); err != nil {
		for _, e := range q.entries {
			p.failQueued(e, err)
		}
		q.entries = nil
		q.open = false
		p.removeOutstanding()
		return
	}

	q.entries = q.entries[1:]
	q.trial = nil
	q.trying.Store(true)
	e.trial = true
	p.trials.Add(1)
	p.sendQueued(e, time.Now())
}

// prepareQueued serializes and validates a queued record. Callers fail the rest of the queue with
// the same error, so it does not wrap its cause: it has class Session, and the rows are retried
// instead of dead-lettered. On the retry, Produce rejects only the invalid record.
func (p *Producer) prepareQueued(e *Entry, info *topicInfo) error {
	if err := context.Cause(e.generation.ctx); err != nil {
		return fmt.Errorf("an earlier record of topic %s failed: %v", e.topic.name, err)
	}
	if err := p.prepare(e, info); err != nil {
		return fmt.Errorf("a record that was queued for its topic cannot be published: %v", err)
	}
	return nil
}

// startTrial arranges for one queued record to test a topic that denied writes, and reports whether
// the other records must wait for the result. It returns false if no record has been queued since
// the previous call, because there is nothing to test with.
func (ts *topics) startTrial(t *topic, info *topicInfo) bool {
	if t.denied.Load() == nil || t.state() == topicOpen || !ts.p.mode.canQueue() {
		return false
	}

	q := &t.queue
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.trial != nil && len(q.entries) == 0 {
		return false
	}

	q.trial = info
	ts.p.sendTrialLocked(q)
	return true
}

// trialInFlight reports whether a record that tests write access awaits its result. It takes the
// lock so that it cannot observe endTrial halfway.
func (q *queue) trialInFlight() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.trying.Load()
}

// endTrial handles the result of a record that tested write access. If the topic still denies
// writes, the record returns to the front of the queue.
func (q *queue) endTrial(e *Entry, err error) (requeued bool) {
	p := e.p
	requeued = Classify(err) == Topic

	q.mu.Lock()
	q.trying.Store(false)

	if requeued {
		e.kafka = kgo.Record{}
		e.unprepare()
		q.entries = slices.Insert(q.entries, 0, e)
		p.waiting.Add(1)
	}

	p.trials.Add(-1)
	q.mu.Unlock()

	return requeued
}

// sendQueued submits a dequeued record. The caller has called addOutstanding.
func (p *Producer) sendQueued(e *Entry, now time.Time) {
	p.waiting.Add(-1)
	p.markProduced(e, now)
	p.mode.submit(e)
}

// failQueued reports a queued record as failed.
func (p *Producer) failQueued(e *Entry, err error) {
	// Block the topic's later records, but do not cancel those in the client: they precede this
	// one.
	e.generation.closed.Store(true)
	p.outstanding.Add(1) // report decrements it after the Acker returns
	p.waiting.Add(-1)
	p.metrics.failed[Classify(err)].Add(1)
	e.slot = p.ages.add()
	e.topic.inFlight.Add(1)
	e.report(err)
}

// publishInfo sends or fails the queued records, then makes info visible to Produce.
func (ts *topics) publishInfo(t *topic, info *topicInfo) {
	q := &t.queue
	q.mu.Lock()
	defer q.mu.Unlock()

	if info.err == nil && !ts.p.selectQueuedSchemas(q.entries) {
		return // a schema is missing, and selectQueuedSchemas has requested another lookup
	}

	now := time.Now()
	err := info.err
	for _, e := range q.entries {
		if err == nil {
			err = ts.p.prepareQueued(e, info)
		}

		if err == nil {
			ts.p.addOutstanding() // cannot fail: only this goroutine replaces the client
			ts.p.sendQueued(e, now)
		} else {
			ts.p.failQueued(e, err) // the Acker must see this failure before a later record's
		}
	}

	q.entries = nil
	q.open = false
	q.firstLookup = false
	q.trial = nil
	t.info.Store(info)
}
