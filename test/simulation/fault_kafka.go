package simulation

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/outbox"
	"walrelay/sink"
	"walrelay/test/pgfake"
)

// ProduceError makes the broker answer requests with an error instead of taking them.
type ProduceError struct {
	Err   *kerr.Error
	Count int           // number of requests to fail; 0: all
	For   time.Duration // maximum duration
}

func (a ProduceError) String() string {
	count := "every"
	if a.Count > 0 {
		count = fmt.Sprint(a.Count)
	}
	return fmt.Sprintf("the brokers answer %s to %s produce request for %v at most", a.Err.Message, count, a.For)
}

func (a ProduceError) do(w *world) {
	if sink.Classify(a.Err) == sink.Fatal {
		w.excuse(exitFatal, a.For+time.Minute)
	}
	if resetsEpoch(a.Err) {
		w.resetEpochs(a.For)
	}
	w.fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: a.Err, Count: count(a.Count)}, a.For)
}

// resetsEpoch reports whether kgo bumps its producer epoch after err, which can duplicate
// unacknowledged records. That happens if the broker has lost the producer's state, or if a
// rejected batch leaves later ones out of sequence.
func resetsEpoch(err *kerr.Error) bool {
	return !err.Retriable || errors.Is(err, kerr.OutOfOrderSequenceNumber) || errors.Is(err, kerr.UnknownProducerID) || errors.Is(err, kerr.InvalidProducerEpoch)
}

// feignsKafkaLoss reports whether the step makes brokers answer as if they had lost acknowledged records.
func feignsKafkaLoss(s Step) bool {
	a, _ := s.Do.(ProduceError)
	return a.Err == kerr.OutOfOrderSequenceNumber || a.Err == kerr.UnknownProducerID
}

// count converts a request count for kfake, in which -1 instead of 0 means unlimited.
func count(n int) int {
	if n == 0 {
		return -1
	}
	return n
}

// RequestError fails requests of a type other than Produce.
type RequestError struct {
	Key   kmsg.Key
	Err   *kerr.Error
	Count int
	For   time.Duration
}

func (a RequestError) String() string {
	return fmt.Sprintf("the brokers answer %s to %d %s requests for %v at most", a.Err.Message, a.Count, a.Key.Name(), a.For)
}

func (a RequestError) do(w *world) {
	w.fault(kfake.Fault{Keys: []kmsg.Key{a.Key}, Err: a.Err, Count: count(a.Count)}, a.For)
}

func (w *world) fault(f kfake.Fault, last time.Duration) {
	if sink.Classify(f.Err) == sink.Topic || slices.Contains(f.Keys, kmsg.CreateTopics) {
		w.excuse(exitTopic, last)
	}

	h := w.kafka.Fault(f)
	w.later(last, func() {
		w.mu.Lock()
		w.counts.Hits += h.Hits()
		w.mu.Unlock()
		h.Remove()
	})
}

// refuse permanently rejects every batch that contains the row's event. The relay must work out
// which record of the batch is at fault.
func (w *world) refuse(row pgfake.Row) {
	for _, topic := range w.plan.topicsOf(row) {
		w.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: topic, Err: kerr.InvalidRecord, Count: -1, When: containsEvent(row.EventID)})
	}
}

// refuseRun refuses every second row, up to a number. It skips those that are no events.
func (w *world) refuseRun(rows []pgfake.Row, run int) {
	for i := 1; i < min(len(rows), 2*run); i += 2 {
		if row := rows[i]; row.Relation == "" && row.PublishedAt.IsZero() {
			w.refuse(row)
			w.registerRows(rows[i:i+1], row.EventID, Refused)
		}
	}
}

// containsEvent returns a predicate for produce requests that contain the event.
func containsEvent(event outbox.EventID) func(kmsg.Request) bool {
	id := []byte(event.String())
	return func(r kmsg.Request) bool {
		req, ok := r.(*kmsg.ProduceRequest)
		if !ok {
			return false
		}

		for _, t := range req.Topics {
			for _, p := range t.Partitions {
				if bytes.Contains(p.Records, id) {
					return true
				}
			}
		}
		return false
	}
}

// Refuse fails only the batches that contain one specific event.
type Refuse struct {
	Err   *kerr.Error
	Seed  uint64 // Write.Seed of the event's transaction
	Row   int
	Count int // number of batches to fail; 0: all
	For   time.Duration
}

func (a Refuse) String() string {
	return fmt.Sprintf("the brokers answer %s to %d batches (0: all) with row %d of transaction %d for %v at most", a.Err.Message, a.Count, a.Row, a.Seed, a.For)
}

func (a Refuse) do(w *world) {
	if resetsEpoch(a.Err) {
		w.resetEpochs(a.For)
	}
	event := Write{Seed: a.Seed}.eventID(a.Row)
	w.fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: a.Err, Count: count(a.Count), When: containsEvent(event)}, a.For)
}

// resetEpochs records that clients may have to reset their producer epoch during the next d.
func (w *world) resetEpochs(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.epochResets = append(w.epochResets, lasting(d))
}

// CloseTopic makes a topic unavailable. If Exists is set it rejects records; otherwise it is
// missing and cannot be created.
type CloseTopic struct {
	Topic  string
	Exists bool
	For    time.Duration
	Others bool // check halfway through that all other topics are up to date
}

func (a CloseTopic) String() string {
	how := "is missing"
	if a.Exists {
		how = "refuses records"
	}
	return fmt.Sprintf("topic %s %s for %v", a.Topic, how, a.For)
}

func (a CloseTopic) do(w *world) {
	w.resetEpochs(a.For) // the client fails the batches that it has already sent to the topic
	if a.Exists {
		w.fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: a.Topic, Err: kerr.TopicAuthorizationFailed, Count: -1}, a.For)
	} else {
		w.fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: a.Topic, Err: kerr.UnknownTopicOrPartition, Count: -1}, a.For)
		w.fault(kfake.Fault{Keys: []kmsg.Key{kmsg.CreateTopics}, Topic: a.Topic, Err: kerr.TopicAuthorizationFailed, Count: -1}, a.For)
	}
	if a.Others {
		w.later(a.For/2, func() { w.flowing(a.Topic) })
	}
}

// flowing checks that all events are published except those of the closed topic.
func (w *world) flowing(closed string) {
	for _, e := range w.eventsOf(w.pg.Txns()) {
		if topic, _ := routed(e.row); (topic == closed) == w.ledger.resolved(e.row.EventID) {
			w.violate(Progress, "topic %s cannot be written to, and event %s of topic %s is on Kafka: %v", closed, e.row.EventID, topic, topic == closed)
		}
	}
}

// OfflinePartition leaves partition 0 of a topic without a leader.
type OfflinePartition struct {
	Topic string
	For   time.Duration
}

func (a OfflinePartition) String() string {
	return fmt.Sprintf("partition 0 of topic %s has no leader for %v", a.Topic, a.For)
}

func (a OfflinePartition) do(w *world) {
	w.fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata, kmsg.Produce}, Topic: a.Topic, Partitions: []int32{0}, Err: kerr.LeaderNotAvailable, Count: -1}, a.For)
}

// MoveLeaders gives every partition another leader.
type MoveLeaders struct{}

func (a MoveLeaders) String() string { return "every partition moves to the next broker" }

func (a MoveLeaders) do(w *world) {
	if err := w.lead(w.leader + 1); err != nil {
		w.violate(NothingRuns, "a partition could not be moved: %v", err)
	}
}

// SlowKafka adds network latency between relays and brokers.
type SlowKafka struct{ Delay, For time.Duration }

func (a SlowKafka) String() string {
	return fmt.Sprintf("Kafka has a latency of %v for %v", a.Delay, a.For)
}

func (a SlowKafka) do(w *world) {
	w.kafkaDelay(a.Delay)
	w.later(a.For, func() { w.kafkaDelay(w.plan.Setup.Delay) })
}

// CutKafka breaks the broker connections after a number of bytes, which loses a request or an
// acknowledgement.
type CutKafka struct {
	Bytes    int64
	ToServer bool
}

func (a CutKafka) String() string {
	to := "the relay"
	if a.ToServer {
		to = "the broker"
	}
	return fmt.Sprintf("connections to Kafka break after %d more bytes to %s", a.Bytes, to)
}

func (a CutKafka) do(w *world) { w.cut(w.kafkaLinks(-1), a.Bytes, a.ToServer) }

// StallKafka makes the connections to the brokers half open for a while.
type StallKafka struct{ For time.Duration }

func (a StallKafka) String() string {
	return fmt.Sprintf("nothing passes to or from Kafka for %v", a.For)
}

func (a StallKafka) do(w *world) {
	links := w.kafkaLinks(-1)
	for _, l := range links {
		l.Stall()
	}
	w.later(a.For, func() {
		for _, l := range links {
			l.Resume()
		}
	})
}

// Outage takes one broker, or all (-1), off the network.
type Outage struct {
	Broker int
	For    time.Duration
}

func (a Outage) String() string {
	who := "every broker"
	if a.Broker >= 0 {
		who = fmt.Sprintf("broker %d", a.Broker)
	}
	return fmt.Sprintf("%s is gone for %v", who, a.For)
}

func (a Outage) do(w *world) {
	w.brokers(a.Broker, false)
	w.later(a.For, func() { w.brokers(a.Broker, true) })
}
