package sink

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// quietAfter is the time without an acknowledgement after which a broker may have forgotten the producer. The real
// limit, producer.id.expiration.ms, is a day by default, but reading it requires an ACL on the cluster.
const quietAfter = 2 * time.Second

// quietPartitions keeps a topic's records from overtaking the first one after a silence.
//
// If a batch fails, the broker rejects the batches after it for the gap in their sequence numbers. A broker that has
// forgotten the producer in a partition accepts any number there. kgo sends one batch at a time only until a
// partition's first acknowledgement. So while a quiet partition has a record in flight, its later records wait here.
// They count as outstanding, and the partitions do not wait for each other.
//
// Exactly-once delivery does not need this: it aborts the transaction.
type quietPartitions struct {
	mu          sync.Mutex
	partitioner guardedPartitioner // a second instance of the client's
	count       int                // of partitions, at the last lookup
	states      []partitionState   // never shrinks, because entries refer to it
	reviewAt    time.Time          // when activeUntil is next computed, which visits every partition

	// Before this time, no partition is quiet and no record waits, so admit neither locks nor counts a record.
	activeUntil atomic.Pointer[time.Time]
}

type partitionState struct {
	ackedAt  time.Time // zero before the first acknowledgement
	inFlight int
	waiting  []*Entry // empty unless inFlight is positive
}

// anyPartition is the partition of a record that is not counted, because no partition is quiet or kgo may send it anywhere.
const anyPartition = -1

// setPartitions is called after each lookup, before the topic's records are submitted.
func (q *quietPartitions) setPartitions(name string, count int, partitioner kgo.Partitioner) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.count == 0 {
		q.partitioner = guardedPartitioner{partitioner.ForTopic(name)}
	}
	q.count = count
	q.states = append(q.states, make([]partitionState, max(0, count-len(q.states)))...)
}

// admit reports whether the entry may go to the client now. Otherwise it waits for acknowledged or failed.
func (q *quietPartitions) admit(e *Entry) bool {
	if until := q.activeUntil.Load(); until != nil && e.producedAt.Before(*until) {
		e.partition = anyPartition
		return true
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	if !e.producedAt.Before(q.reviewAt) {
		q.reviewLocked(e.producedAt)
	}

	e.partition = q.predictLocked(&e.kafka)
	if e.partition == anyPartition {
		return true
	}

	s := &q.states[e.partition]
	mustWait := s.inFlight > 0 && !s.ackedAt.IsZero() && e.producedAt.Sub(s.ackedAt) >= quietAfter
	if mustWait || len(s.waiting) > 0 {
		q.activeUntil.Store(nil)
		s.waiting = append(s.waiting, e)
		return false
	}

	s.inFlight++
	return true
}

// reviewLocked extends activeUntil, unless a record waits.
func (q *quietPartitions) reviewLocked(now time.Time) {
	q.reviewAt = now.Add(quietAfter / 20)

	oldest := now
	for _, s := range q.states {
		if len(s.waiting) > 0 {
			return
		}
		if !s.ackedAt.IsZero() && s.ackedAt.Before(oldest) {
			oldest = s.ackedAt
		}
	}
	q.activeUntil.Store(new(oldest.Add(quietAfter)))
}

// predictLocked returns the partition that kgo will choose.
func (q *quietPartitions) predictLocked(r *kgo.Record) int {
	if q.count == 1 {
		return 0
	}
	if q.count == 0 || !q.partitioner.RequiresConsistency(r) {
		return anyPartition
	}

	if partition := q.partitioner.PartitionByBackup(r, q.count, nil); partition >= 0 && partition < q.count {
		return partition
	}
	return anyPartition // kgo will refuse the record
}

// acknowledged sends the records that have waited for the entry's partition.
func (q *quietPartitions) acknowledged(e *Entry, now time.Time) {
	q.mu.Lock() // until they are sent, so that no later record overtakes them
	defer q.mu.Unlock()

	if actual := int(e.kafka.Partition); actual < len(q.states) {
		q.states[actual].ackedAt = now
	}
	if e.partition == anyPartition {
		return
	}

	s := &q.states[e.partition]
	s.inFlight += len(s.waiting) - 1
	if len(s.waiting) == 0 {
		return
	}

	for _, next := range s.waiting {
		next.generation.submit(e.p.client.Load(), next)
	}
	s.waiting = nil
	e.p.flusher.sendSoon()
}

// failed returns the waiting records that must fail after the entry, as they would in kgo's buffer.
func (q *quietPartitions) failed(e *Entry) (waiting []*Entry) {
	if e.partition == anyPartition {
		return nil
	}

	q.mu.Lock()
	defer q.mu.Unlock()

	s := &q.states[e.partition]
	s.inFlight--
	if s.inFlight > 0 {
		return nil
	}

	waiting = s.waiting
	s.waiting = nil
	return waiting
}
