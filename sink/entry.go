package sink

import (
	"errors"
	"fmt"
	"math/bits"
	"time"
	"unsafe"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/router"
	"walrelay/sink/registry"
)

// An Entry holds one record. The caller of Acquire owns it until Produce returns nil, then kgo
// until it calls the promise (its completion callback), then the pool. The buffers and the promise
// are allocated once and reused.
type Entry struct {
	Record router.Record // filled by the router; its memory is reused with the entry

	p       *Producer
	kafka   kgo.Record
	promise func(*kgo.Record, error)

	receipt // its topic stays set in the pool, because the next record usually has the same

	size  int  // result of batchSize
	trial bool // sent alone, to test whether a topic that denied writes accepts them now

	generation *generation // shared with the topic's other records, which fail together with this one
	number     int64       // in the generation, from 1; 0 for a trial
	partition  int         // as quietPartitions has predicted it

	queuedAt    time.Time
	recordName  []byte           // see Schemas.AppendRecordName
	schema      *registry.Schema // set by selectSchema
	payload     []byte           // Record.Value before prepare serialized it
	encoded     []byte           // buffer for an Avro or Protobuf value
	contentType *router.Header   // the header that prepare changed, if any

	next    *Entry // link in the pool's list
	charged int64  // bytes that the pool counts as in flight for this entry
}

// onProduced is the at-least-once promise. kgo runs all promises on one goroutine, so it must not
// block.
func (e *Entry) onProduced(_ *kgo.Record, err error) {
	if err == nil {
		now := time.Now()
		e.topic.quiet.acknowledged(e, now)
		e.p.recordSuccess(e.topic, now.Sub(e.producedAt))
		e.finish(nil)
		return
	}

	err = e.generation.cause(e.number, err)
	e.cancelGeneration(err) // first, or a later record could find the partition idle and be sent
	waiting := e.topic.quiet.failed(e)

	e.fail(err)
	for _, next := range waiting {
		next.cancelGeneration(err)
		next.fail(err)
	}
}

// cancelGeneration fails the topic's later records too, to preserve order. The exception is a trial (a
// record sent alone to test write access) that was denied: finish queues it again.
func (e *Entry) cancelGeneration(err error) {
	if !e.trial || Classify(err) != Topic {
		e.generation.cancel(err)
	}
}

func (e *Entry) fail(err error) {
	err = e.p.wrapAbandoned(e.explain(err))
	e.p.recordFailure(e.topic, err)
	if e.Record.Placed { // a lagging broker may have given kgo an old partition count
		e.p.client.Load().ForceMetadataRefresh()
	}
	e.finish(err)
}

// finish reports the result of an at-least-once record, or queues a denied trial again.
func (e *Entry) finish(err error) {
	if !e.trial {
		e.report(err)
		return
	}

	p := e.p
	t := e.topic
	slot := e.slot
	e.trial = false

	if t.queue.endTrial(e, err) {
		p.ages.remove(slot)
		t.inFlight.Add(-1)
		p.removeOutstanding()
		notify(p.wake) // the caller may be waiting to discard the requeued record with DiscardQueued
	} else {
		e.report(err)
	}

	p.topics.enqueue(t)
}

func (p *Producer) recordSuccess(t *topic, took time.Duration) {
	p.metrics.acked.Add(1)
	p.metrics.ackSeconds.Observe(took.Seconds())
	p.topics.clearDenied(t)
}

// report releases the entry and calls its Acker.
func (e *Entry) report(err error) {
	p := e.p
	r := e.receipt
	p.pool.put(e)
	p.report(r, err)
}

// report calls a record's Acker. The record stays outstanding until the Acker returns, so that
// Outstanding() == 0 implies that all results were delivered.
func (p *Producer) report(r receipt, err error) {
	if errors.Is(err, kerr.InvalidTimestamp) && Classify(err) == Session {
		err = fmt.Errorf("%w: synchronize the system clock (NTP), or widen the topic's message.timestamp limits", err)
	}

	r.acker.Acked(r.token, r.lane.explain(r.topic, err))
	if err != nil {
		p.failureReported(r.topic)
	}

	r.lane.remove(r.topic, 1)
	p.ages.remove(r.slot)
	if r.topic.inFlight.Add(-1) == 0 && r.lane != nil && r.topic.generation.Load().closed.Load() {
		notify(p.wake) // join can start a new generation now
	}
	p.removeOutstanding()
}

// fill sets the kgo record from e.Record without copying any bytes.
func (e *Entry) fill(now time.Time) {
	// The pointer conversion compiles only while both header types have the same layout.
	headers := unsafe.Slice((*kgo.RecordHeader)(unsafe.SliceData(e.Record.Headers)), len(e.Record.Headers))

	// pool.put or endTrial has zeroed the other fields.
	r := &e.kafka
	r.Topic = e.Record.Topic
	r.Key = e.Record.Key
	r.Value = e.Record.Value
	r.Headers = headers

	// Default to the publish time. With an old created_at, retention could delete the record before
	// it is consumed. ROUTER_TIMESTAMP overrides this.
	r.Timestamp = now
	if !e.Record.Timestamp.IsZero() {
		r.Timestamp = e.Record.Timestamp
	}
	if e.Record.Placed {
		r.Partition = e.Record.Partition + 1 // 0 means unset; explicitPartitioner subtracts the 1
	}
	e.producedAt = now
}

// batchOverhead is the size of an empty v2 record batch: the 61-byte header (Kafka protocol guide,
// Record Batch) and a 4-byte length prefix. Brokers count only the header and kgo at most both, so
// a record that passes our size check passes theirs.
const batchOverhead = 61 + 4

// batchSize returns the uncompressed size in bytes of a batch that contains only r.
//
// Compression is ignored because kgo applies its limit before compressing, and a broker may
// recompress with the topic's compression.type.
func batchSize(r *router.Record) int {
	// Attributes, timestamp delta 0 and offset delta 0 take one byte each.
	n := 3 + prefixed(len(r.Key)) + prefixed(len(r.Value)) + varintLen(len(r.Headers))
	for i := range r.Headers {
		n += prefixed(len(r.Headers[i].Key)) + prefixed(len(r.Headers[i].Value))
	}
	return batchOverhead + prefixed(n)
}

// prefixed returns the size of n bytes with a varint length prefix. NULL counts like empty.
func prefixed(n int) int { return varintLen(n) + n }

// varintLen returns the size of a non-negative n as a zigzag varint.
func varintLen(n int) int { return (bits.Len64(uint64(n)<<1|1) + 6) / 7 }

// checkPartition rejects an explicit partition that does not exist.
func (info *topicInfo) checkPartition(r *router.Record) error {
	if !r.Placed || int(r.Partition) < info.partitions {
		return nil
	}
	return &RowError{r.Topic, NoPartition, fmt.Errorf(
		"partition %d does not exist (the topic has %d, numbered from 0): correct the row's column (ROUTER_PARTITION), or add partitions",
		r.Partition, info.partitions)}
}

// explain adds the fix to the error of a record, and corrects its class if that depends on the row or the service.
func (e *Entry) explain(err error) error {
	return e.p.checkQuota(e.p.cfg.wrapCodecError(e.wrapTimestampError(err)))
}

// wrapTimestampError turns INVALID_TIMESTAMP into a *RowError if the timestamp came from the row,
// because a retry would send the same timestamp.
func (e *Entry) wrapTimestampError(err error) error {
	if err == nil || e.Record.Timestamp.IsZero() || !errors.Is(err, kerr.InvalidTimestamp) {
		return err
	}
	return &RowError{e.Record.Topic, BadTimestamp, fmt.Errorf(
		"%w: the row's timestamp (ROUTER_TIMESTAMP) is outside the range that the topic accepts: "+
			"correct it, or widen message.timestamp.before.max.ms and message.timestamp.after.max.ms", err)}
}
