package sink

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
	"walrelay/test/harness"
)

func startShared(t *testing.T, k *kafka, opts ...kgo.Opt) *Shared {
	t.Helper()
	cfg := Config{Brokers: k.brokers, ClientID: "test", Compression: "none", MaxMessageBytes: 1000012,
		TopicPartitions: -1, TopicReplicationFactor: -1, UnknownTopicWait: time.Minute, TransactionalID: "test", TransactionInterval: time.Second}
	s, err := NewShared(cfg, prometheus.NewRegistry(), slog.New(slog.DiscardHandler), opts...)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := s.Run(ctx); err != nil {
			t.Errorf("run: %v", err)
		}
	})
	t.Cleanup(func() { cancel(); running.Wait(); s.Close(ctx) })
	return s
}

// source is a lane with its results.
type source struct {
	*Lane
	t    *testing.T
	acks *acks
	sent uint64
}

func newSource(t *testing.T, s *Shared) *source {
	return &source{Lane: s.NewLane(), t: t, acks: newAcks()}
}

// offer makes one attempt, as the relay's publisher does, and reports whether the record was accepted.
func (s *source) offer(topic string) bool {
	s.t.Helper()
	p := s.s.p
	e := s.Acquire()
	e.Record = router.Record{Topic: topic, Key: []byte("key"), Value: []byte("value")}
	err := p.Produce(e, s.acks, s.sent)
	if err == nil || errors.Is(err, ErrPending) && p.Queue(e, s.acks, s.sent) {
		s.sent++
		return true
	}

	p.Release(e)
	if !errors.Is(err, ErrPending) {
		s.t.Fatal(err)
	}
	return false
}

func (s *source) send(topic string) {
	s.t.Helper()
	for !s.offer(topic) {
		select {
		case <-s.Wake():
		case <-time.After(waitTimeout):
			s.t.Fatalf("topic %s is pending forever", topic)
		}
	}
}

// result waits until the lane has no records, and returns the outcome of the last one.
func (s *source) result() error {
	s.t.Helper()
	harness.Eventually(s.t, "the lane is empty", func() bool { return s.Outstanding() == 0 })
	return s.acks.wait(s.t, int(s.sent))[s.sent-1]
}

func (s *source) publish(topic string) {
	s.t.Helper()
	s.send(topic)
	if err := s.result(); err != nil {
		s.t.Fatal(err)
	}
}

func TestLaneRecallsOnlyItsOwnRecords(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	s := startShared(t, k)
	a := newSource(t, s)
	b := newSource(t, s)
	a.send("missing")
	b.send("missing")
	harness.Eventually(t, "the topic is reported", func() bool { return a.Waiting()["missing"] == 1 })
	if n := a.DiscardQueued(); n != 1 || a.Outstanding() != 0 || a.Waiting() != nil || b.Outstanding() != 1 {
		t.Fatalf("%d records were recalled, and the lanes have %d and %d", n, a.Outstanding(), b.Outstanding())
	}

	k.create(t, "missing", 1, nil)
	if err := b.result(); err != nil || a.Published() != 0 || b.Published() != 1 {
		t.Errorf("error %v; the lanes have published %d and %d", err, a.Published(), b.Published())
	}
}

// Otherwise the valid record of one table would be dead-lettered for the invalid one of another.
func TestRejectionOfASharedBatchBlamesNoLane(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "shared"))
	s := startShared(t, k, kgo.ManualFlushing())
	a := newSource(t, s)
	b := newSource(t, s)
	flushed := func(lane *source) error {
		harness.Eventually(t, "the batch is answered", func() bool { return s.Flush(t.Context()) == nil && lane.Outstanding() == 0 })
		return lane.result()
	}

	a.send("shared")
	if err := flushed(a); err != nil {
		t.Fatal(err)
	}

	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.InvalidRecord, Count: 2})
	a.send("shared")
	b.send("shared")

	for _, lane := range []*source{a, b} {
		if err := flushed(lane); err == nil || Classify(err) != Session {
			t.Fatalf("got %v, want an error of class Session", err)
		}
	}

	// Each lane is refused once, although the other has started the new generation, so that it sees its failure.
	a.send("shared")
	for range 3 {
		if b.offer("shared") {
			t.Fatal("the second lane may send while the first looks for its invalid record")
		}
	}

	if err := flushed(a); Classify(err) != Row {
		t.Errorf("a lane that sent alone got %v, want an error of class Row", err)
	}
	b.send("shared")
	if err := flushed(b); err != nil {
		t.Error(err)
	}
}

// A changed topic needs a new client, and the old one never drains.
func TestOfflinePartitionDoesNotBlockTheReplacementOfASharedClient(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "offline", "changed"))
	s := startShared(t, k)
	stuck := newSource(t, s)
	other := newSource(t, s)
	stuck.publish("offline")
	other.publish("changed")
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "offline", Err: kerr.NotEnoughReplicas, Count: -1})
	stuck.send("offline")
	k.setLimit(t, "changed", 5000)
	s.topics.requestLookup(s.topics.get("changed"))
	if err := stuck.result(); !errors.Is(err, ErrAbandoned) {
		t.Fatalf("got %v, want an abandoned record", err)
	}
	other.publish("changed")
}

// kgo would fail the new record together with the canceled one, and then send its successor.
func TestLaneWaitsForTheCanceledRecordsOfAnother(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "shared"))
	s := startShared(t, k, kgo.ManualFlushing())
	a := newSource(t, s)
	b := newSource(t, s)
	flush := func(lane *source) {
		harness.Eventually(t, "the batch is answered", func() bool { return s.Flush(t.Context()) == nil && lane.Outstanding() == 0 })
	}

	a.send("shared")
	flush(a)
	a.send("shared")
	topic := s.topics.get("shared") // a record of another partition fails
	topic.generation.Load().cancel(kerr.UnknownServerError)
	s.failureReported(topic)

	for range 3 {
		if b.offer("shared") {
			t.Fatal("a record was accepted while the client holds a canceled one")
		}
	}

	var flushing sync.WaitGroup
	defer flushing.Wait()
	flushing.Go(func() { _ = s.Flush(t.Context()) }) // the results show a failure
	b.send("shared")
	flush(b)
	if first, second := a.result(), b.result(); first == nil || second != nil {
		t.Errorf("the canceled record got %v, and the later one %v", first, second)
	}
}

func TestOverdueRequestPostponesAbandoning(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "offline", "healthy"))
	s := startShared(t, k)
	stuck := newSource(t, s)
	delayed := newSource(t, s)
	healthy := newSource(t, s)
	stuck.publish("offline")
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "offline", Err: kerr.NotEnoughReplicas, Count: -1})
	stuck.send("offline")
	delayed.send("offline")
	if err := s.state.replaceClient(s.canceled, "test"); err == nil || s.replacement.draining.Load() {
		t.Fatalf("a canceled replacement returned %v, and draining is %t", err, s.replacement.draining.Load())
	}
	harness.Eventually(t, "the records are overdue", func() bool { return delayed.Overdue() && s.ages.oldest() >= overdueAge })

	// This request becomes overdue only while the producer drains.
	s.state.requests.OnBrokerWrite(kgo.BrokerMetadata{NodeID: 99}, int16(kmsg.Produce), 1, 0, 0, nil)
	if err := s.abandonOverdue(t.Context(), "test"); err != nil || delayed.Outstanding() != 1 {
		t.Fatalf("error %v; %d records are left, want 1", err, delayed.Outstanding())
	}

	healthy.publish("healthy")
	stuck.Abandon()
	if !s.state.risksOrder() {
		t.Fatal("one lane may abandon the delayed request of another")
	}

	delayed.Abandon()
	if err := delayed.result(); !errors.Is(err, ErrAbandoned) {
		t.Fatalf("got %v, want an abandoned record", err)
	}
}

func TestRequestIsOverdueUntilTheBrokerAnswersOrCloses(t *testing.T) {
	broker := kgo.BrokerMetadata{NodeID: 1}
	produce := int16(kmsg.Produce)
	type event func(*requestTracker)
	ended := func(e kgo.BrokerE2E) event { return func(r *requestTracker) { r.OnBrokerE2E(broker, produce, e) } }
	read := func(err error) event { return ended(kgo.BrokerE2E{BytesWritten: 9, ReadErr: err}) }

	failedWrite := func(written int, err error) event {
		return func(r *requestTracker) {
			r.OnBrokerWrite(broker, produce, written, 0, 0, err)
			ended(kgo.BrokerE2E{BytesWritten: written, WriteErr: err})(r)
		}
	}

	sent := func(r *requestTracker) { r.OnBrokerWrite(broker, produce, 9, 0, 0, nil) }
	unread := ended(kgo.BrokerE2E{BytesWritten: 9, WriteErr: errors.New("the connection has died")})
	for _, test := range []struct {
		name    string
		events  []event // after two requests
		overdue bool
	}{
		{"no response", nil, true},
		{"one response", []event{read(nil)}, true},
		{"both responses", []event{read(nil), read(nil)}, false},
		{"closed by the broker", []event{read(io.EOF), unread}, false},
		{"closed during a write that succeeds", []event{read(io.EOF), unread, sent, unread}, false},
		{"closed before a write", []event{read(io.EOF), failedWrite(0, net.ErrClosed), unread}, false},
		{"broken pipe", []event{failedWrite(0, syscall.EPIPE), read(net.ErrClosed), unread}, false},
		{"reset during a write", []event{failedWrite(4, syscall.ECONNRESET), read(net.ErrClosed), unread}, false},
		{"closed, and the retry is not answered", []event{read(io.EOF), unread, sent}, true},
		{"closed by the broker, and later by the client", []event{read(io.EOF), unread, sent, read(net.ErrClosed)}, true},
		{"the lease has expired", []event{failedWrite(0, errLeaseExpired), read(net.ErrClosed), unread}, true},
		{"timed out", []event{read(context.DeadlineExceeded), unread}, true},
		{"timed out, and the retry is answered", []event{read(context.DeadlineExceeded), unread, sent, read(nil)}, false},
	} {
		r := newRequestTracker()
		for _, happen := range append([]event{sent, sent}, test.events...) {
			happen(r)
		}
		r.update(broker, produce, func(b *brokerRequests) { b.since = b.since.Add(-lateResponse) })
		if got := r.overdue(); got != test.overdue {
			t.Errorf("%s: overdue is %t", test.name, got)
		}
	}
}
