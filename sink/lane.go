package sink

import (
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// A Lane is one source's part of a Shared producer. Its methods are those of Producer, restricted to
// the entries that the lane has acquired.
type Lane struct {
	s         *shared
	wake      chan struct{}
	records   atomic.Int64 // accepted, and not yet reported or recalled
	published atomic.Int64

	// s.mu guards these fields.
	topics      map[string]*laneTopic
	busySince   time.Time // when records last rose from 0
	abandoned   bool      // Abandon has been called since then
	refusals    map[string]uint64
	lastRefusal Refusal
}

// laneTopic is a lane's use of one topic.
type laneTopic struct {
	topic      *topic
	records    int
	generation *generation // of the lane's latest record
	joins      uint64      // topicUse.joins when records last rose from 0
	mixed      bool        // another lane had records at that time
	rejectedAt time.Time
}

// topicUse is how the lanes share one topic.
//
// Kafka rejects a whole batch for one invalid record, and a batch can hold the records of several
// lanes. A lane can only find its invalid record if it has the topic to itself. After a rejection it
// therefore reserves the topic, and sends once the records of the other lanes are acknowledged.
type topicUse struct {
	lanes      int    // that have records
	joins      uint64 // times that lanes has risen
	reservedBy *Lane
	reservedAt time.Time
}

const (
	isolationTime   = 10 * time.Second // after a rejection, a lane sends alone for this long
	reservationTime = time.Second      // the longest time for which that delays the other lanes
	reservationGap  = 5 * time.Second  // between reservations while the topic does not drain
)

// NewLane adds a lane. Close removes it.
func (s *Shared) NewLane() *Lane {
	l := &Lane{s: s.state, wake: make(chan struct{}, 1), topics: make(map[string]*laneTopic)}
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	l.s.mu.lanes[l] = struct{}{}
	return l
}

// Close removes a lane that has no outstanding records.
func (l *Lane) Close() {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	delete(l.s.mu.lanes, l)
}

// Acquire returns an entry of this lane, for the Produce and Queue methods of the producer.
func (l *Lane) Acquire() *Entry {
	e := l.s.p.Acquire()
	e.lane = l
	return e
}

// add counts an entry that is about to be accepted. If it returns false, Wake is signaled later.
// The lane may be nil, as in remove and explain.
func (l *Lane) add(e *Entry) bool {
	if l == nil {
		return true
	}

	l.s.mu.Lock()
	defer l.s.mu.Unlock()

	own := l.topics[e.topic.name]
	use := &e.topic.use

	if own == nil {
		own = &laneTopic{topic: e.topic}
		l.topics[e.topic.name] = own
	}

	// Another lane may have started a new generation. As in join, this one must first have seen the
	// failures of its earlier records, or the entry could overtake them.
	if own.generation != nil && own.generation != e.generation {
		e.generation = own.generation // it is closed, so Queue refuses the entry too
	}

	if e.generation.closed.Load() {
		if own.records == 0 {
			own.generation = nil
			notify(l.wake)
		}
		return false
	}

	if !l.mayUseLocked(own, use) {
		return false
	}

	if own.records == 0 {
		use.lanes++
		use.joins++
		own.generation = e.generation
		own.joins = use.joins
		own.mixed = use.lanes > 1
	}

	own.records++
	if l.records.Add(1) == 1 {
		l.busySince = time.Now()
		l.abandoned = false
	}

	return true
}

// mayUseLocked applies the reservations of a topic.
func (l *Lane) mayUseLocked(own *laneTopic, use *topicUse) bool {
	if use.reservedBy != nil && use.reservedBy != l && time.Since(use.reservedAt) < reservationTime {
		return false
	}
	if own.records > 0 || time.Since(own.rejectedAt) >= isolationTime {
		return true
	}

	if use.lanes == 0 || time.Since(use.reservedAt) >= reservationGap {
		use.reservedBy = l
		use.reservedAt = time.Now()
		time.AfterFunc(reservationTime, func() { notify(l.s.p.wake) })
	}

	return use.lanes == 0
}

// remove reverses add for n records of a topic.
func (l *Lane) remove(t *topic, n int) {
	if l == nil || n == 0 {
		return
	}

	l.s.mu.Lock()
	defer l.s.mu.Unlock()

	own := l.topics[t.name]
	use := &t.use
	own.records -= n
	l.records.Add(-int64(n))

	if own.records > 0 {
		return
	}

	use.lanes--
	if use.reservedBy != nil || own.generation.closed.Load() {
		notify(l.s.p.wake)
	}
	if use.reservedBy == l {
		use.reservedBy = nil
		use.reservedAt = time.Time{}
	}
}

// explain counts the result of a record, and returns it as the Acker must see it. A rejection that
// another lane may have caused becomes a reason to send the record again.
func (l *Lane) explain(t *topic, err error) error {
	switch {
	case l == nil:
	case err == nil:
		l.published.Add(1)
	case Classify(err) == Row:
		l.s.mu.Lock()
		defer l.s.mu.Unlock()
		own := l.topics[t.name]
		own.rejectedAt = time.Now()
		if own.mixed || own.joins != t.use.joins {
			return fmt.Errorf("%w: kafka rejected a batch with the records of several tables: %v", ErrAbandoned, err)
		}
	}
	return err
}

// busyTopics returns the number of the lane's records for each topic that has any.
func (l *Lane) busyTopics() (records map[*topic]int) {
	if l.records.Load() == 0 {
		return nil
	}

	records = make(map[*topic]int)
	l.s.mu.Lock()
	defer l.s.mu.Unlock()

	for _, own := range l.topics {
		if own.records > 0 {
			records[own.topic] = own.records
		}
	}

	return records
}

// Wake is signaled when a call that returned ErrPending should be retried.
func (l *Lane) Wake() <-chan struct{} { return l.wake }

// Outstanding returns the number of accepted records whose result has not been reported.
func (l *Lane) Outstanding() int64 { return l.records.Load() }

// Published returns the number of acknowledged records.
func (l *Lane) Published() int64 { return l.published.Load() }

// Oldest returns for how long the lane has had outstanding records without interruption.
func (l *Lane) Oldest() time.Duration {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()

	if l.records.Load() == 0 {
		return 0
	}
	return time.Since(l.busySince)
}

// Overdue reports whether the lane has waited for longer than a leader election explains.
func (l *Lane) Overdue() bool { return l.Oldest() >= overdueAge }

// OverdueTopics returns the topics with outstanding records if the lane is Overdue, and otherwise nil.
func (l *Lane) OverdueTopics() (names []string) {
	if l.Overdue() {
		for t := range l.busyTopics() {
			names = append(names, t.name)
		}
	}
	return names
}

// Refusals returns the attempts that failed while the lane had records for their topic, by reason,
// and the latest one. The caller must not change the map.
func (l *Lane) Refusals() (counts map[string]uint64, last Refusal) {
	l.s.mu.Lock()
	defer l.s.mu.Unlock()
	return l.refusals, l.lastRefusal
}

// Waiting returns the number of queued records for each unavailable topic, or nil if there are none.
// A topic whose first lookup is overdue counts as unavailable.
func (l *Lane) Waiting() (waiting map[string]int) {
	if p := l.s.p; p.waiting.Load()+p.trials.Load() == 0 {
		return nil
	}

	overdue := l.Overdue()
	for t, n := range l.busyTopics() {
		q := &t.queue
		q.mu.Lock()
		if (q.trying.Load() || slices.ContainsFunc(q.entries, l.owns)) && (overdue || !q.firstLookup) {
			if waiting == nil {
				waiting = make(map[string]int)
			}
			waiting[t.name] = n
		}
		q.mu.Unlock()
	}

	return waiting
}

func (l *Lane) owns(e *Entry) bool { return e.lane == l }

// DiscardQueued discards the queued records that Waiting counts, and returns their number. Their Ackers are
// not called.
func (l *Lane) DiscardQueued() int { return l.discardQueued(l.Overdue()) }

// discardQueued is like Producer.discardQueued.
func (l *Lane) discardQueued(all bool) (records int) {
	p := l.s.p
	if p.waiting.Load() == 0 {
		return 0
	}

	for t := range l.busyTopics() {
		q := &t.queue
		q.mu.Lock()
		before := len(q.entries)
		q.entries = slices.DeleteFunc(q.entries, func(e *Entry) bool {
			discard := l.owns(e) && (all || !q.firstLookup)
			if discard {
				p.pool.put(e)
			}
			return discard
		})

		n := before - len(q.entries)
		p.waiting.Add(-int64(n))
		q.mu.Unlock()

		l.remove(t, n)
		records += n
	}

	return records
}

// Abandon fails this lane's records if they are Overdue, without blocking. That takes a new client, which also fails the
// records in flight of all other lanes. The replacement is skipped if it could reorder the events of a lane that has not
// called Abandon, so the caller must repeat the call until its records have failed.
func (l *Lane) Abandon() {
	l.s.mu.Lock()
	l.abandoned = true
	l.s.mu.Unlock()
	if l.Overdue() {
		l.s.p.Abandon()
	}
}

// GiveBack discards the lane's queued records. If it has others, it replaces the client, which fails
// the records in flight of all lanes.
func (l *Lane) GiveBack() {
	l.discardQueued(true)
	if l.records.Load() > 0 {
		l.s.p.replacement.abandoning.Store(true)
		l.s.p.replaceAtOnce()
	}
}
