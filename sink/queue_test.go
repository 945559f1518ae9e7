package sink

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

// produceOrQueue calls Produce and falls back to Queue, as the relay does.
func (r *running) produceOrQueue(token uint64, topic, key, value string) error {
	r.t.Helper()
	timeout := time.After(waitTimeout)
	e := r.Acquire()
	e.Record = router.Record{Topic: topic, Key: []byte(key), Value: []byte(value)}
	for {
		err := r.Produce(e, r.acks, token)
		if err == nil || errors.Is(err, ErrPending) && r.Queue(e, r.acks, token) {
			return nil
		}
		if !errors.Is(err, ErrPending) {
			r.Release(e)
			return err
		}

		select {
		case <-r.Wake():
		case <-timeout:
			r.t.Fatalf("topic %s is pending forever", topic)
		}
	}
}

func (r *running) mustQueue(token uint64, topic, key, value string) {
	r.t.Helper()
	if err := r.produceOrQueue(token, topic, key, value); err != nil {
		r.t.Fatal(err)
	}
}

// A missing topic does not block other topics. Once it exists, its queued and new records arrive in
// key order.
func TestMissingTopicDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	p := start(t, k, func(c *Config) { c.TopicCreate = false })
	present := name(t, "there")
	missing := name(t, "missing")
	k.create(t, present, 3, nil)
	const keys, perKey, before = 10, 300, 100
	token := uint64(0)
	send := func(topic string, from, to int) {
		for n := from; n < to; n++ {
			for i := range keys {
				p.mustQueue(token, topic, fmt.Sprint("k", i), fmt.Sprint(n))
				token++
			}
		}
	}

	send(missing, 0, before)
	send(present, 0, perKey)
	if failed := p.acks.wait(t, keys*perKey); len(failed) > 0 {
		t.Fatal(failed)
	}
	if got, want := p.Waiting(), map[string]int{missing: keys * before}; !maps.Equal(got, want) {
		t.Errorf("waiting: %v, want %v", got, want)
	}
	if n := p.metric(t, "walrelay_sink_records_waiting"); n != keys*before {
		t.Errorf("the metric reports %v queued records", n)
	}
	if n := p.Outstanding(); n != keys*before {
		t.Errorf("%d outstanding", n)
	}

	k.create(t, missing, 3, nil)
	send(missing, before, perKey)
	if failed := p.acks.wait(t, int(token)); len(failed) > 0 {
		t.Fatal(failed)
	}
	checkOrder(t, k.read(t, present, keys*perKey), keys, perKey)
	checkOrder(t, k.read(t, missing, keys*perKey), keys, perKey)
	if p.Waiting() != nil {
		t.Errorf("waiting: %v", p.Waiting())
	}
}

func (r *running) metric(t *testing.T, name string) (sum float64) {
	t.Helper()
	families, err := r.reg.Gather()
	if err != nil {
		t.Fatal(err)
	}

	for _, f := range families {
		for _, m := range f.GetMetric() {
			if f.GetName() == name {
				sum += m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

// Queued records must fail, in order, before Produce rejects a later one. Otherwise the later one
// would be dead-lettered first.
func TestQueueFailsInOrderAfterTimeout(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	p := start(t, k, func(c *Config) { c.TopicCreate, c.UnknownTopicWait = false, 300*time.Millisecond })
	topic := name(t, "missing")
	token := uint64(0)
	err := error(nil)
	for ; err == nil; token++ {
		err = p.produceOrQueue(token, topic, "k", "v")
	}

	token-- // this record was not accepted
	if te, ok := errors.AsType[*TopicError](err); !ok || te.topic != topic {
		t.Fatalf("got %v", err)
	}

	p.acks.mu.Lock()
	defer p.acks.mu.Unlock()
	if len(p.acks.order) != int(token) {
		t.Fatalf("%d of %d were reported before the next was rejected", len(p.acks.order), token)
	}

	for i, reported := range p.acks.order {
		if err := p.acks.err[reported]; reported != uint64(i) || Classify(err) != Topic || !errors.Is(err, kerr.UnknownTopicOrPartition) {
			t.Fatalf("result %d is for token %d: %v", i, reported, err)
		}
	}
}

// Recalled records are neither reported nor published.
func TestDiscardQueued(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	p := start(t, k, func(c *Config) { c.TopicCreate = false })
	topic := name(t, "missing")
	for token := range uint64(5) {
		p.mustQueue(token, topic, "k", "recalled")
	}

	for deadline := time.Now().Add(waitTimeout); p.Waiting()[topic] != 5; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("nothing waits for the topic")
		}
	}

	if n := p.DiscardQueued(); n != 5 || p.Outstanding() != 0 || p.Waiting() != nil {
		t.Fatalf("recalled %d, %d are outstanding, %v wait", n, p.Outstanding(), p.Waiting())
	}

	p.mustQueue(5, topic, "k", "again")
	k.create(t, topic, 1, nil)
	if failed := p.acks.wait(t, 1); len(failed) > 0 || p.acks.order[0] != 5 {
		t.Fatalf("results for %v; failed: %v", p.acks.order, failed)
	}
	if n := k.end(t, topic); n != 1 {
		t.Errorf("%d records on the topic, want 1", n)
	}
}

// If a queued record exceeds the new topic's limit, its successors fail too, to preserve order.
func TestQueuedRecordExceedsTopicLimit(t *testing.T) {
	t.Parallel()
	k := anyKafka(t)
	p := start(t, k, func(c *Config) { c.TopicCreate = false })
	topic := name(t, "small")
	large := strings.Repeat("v", 20_000)
	p.mustQueue(0, topic, "k", "fits")
	p.mustQueue(1, topic, "k", large)
	p.mustQueue(2, topic, "k", "behind")
	k.create(t, topic, 1, map[string]string{"max.message.bytes": "10000"})

	failed := p.acks.wait(t, 3)
	for token := range uint64(3) {
		if err := failed[token]; (err == nil) != (token == 0) || Classify(err) != Session {
			t.Errorf("token %d: %v", token, err)
		}
	}

	if row, ok := errors.AsType[*RowError](p.produceOrQueue(3, topic, "k", large)); !ok || row.Reason != TooLarge {
		t.Errorf("sent again: %v", row)
	}
}

// Queued records are not in the client, so they must not delay its replacement.
func TestClientIsReplacedWhileRecordsWait(t *testing.T) {
	t.Parallel()
	k := startFake(t)
	p := start(t, k, func(c *Config) { c.TopicCreate = false })
	k.create(t, "there", 1, nil)
	p.mustQueue(0, "missing", "k", "v")
	p.mustQueue(1, "there", "k", "v")
	p.acks.wait(t, 1)
	k.setLimit(t, "there", 5000)
	p.topics.refreshAll()
	p.log.await(t, "kafka client replaced")

	k.create(t, "missing", 1, nil)
	if failed := p.acks.wait(t, 2); len(failed) > 0 {
		t.Fatal(failed)
	}
}

// A topic that denies writes is retried with one record at a time, while other topics proceed.
func TestDeniedTopicIsRetriedWithOneRecord(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t", "other"))
	p := start(t, k, nil)
	var largest atomic.Uint32
	denied := k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "t", Err: kerr.TopicAuthorizationFailed, Count: -1,
		When: func(r kmsg.Request) bool {
			for _, p := range r.(*kmsg.ProduceRequest).Topics[0].Partitions {
				const records = 57 // offset of the record count in the batch header
				largest.Store(max(largest.Load(), binary.BigEndian.Uint32(p.Records[records:])))
			}
			return true
		}})

	p.mustQueue(0, "t", "k", "first")
	if failed := p.acks.wait(t, 1); Classify(failed[0]) != Topic {
		t.Fatalf("got %v", failed[0])
	}

	const n = 20
	for token := uint64(1); token <= n; token++ {
		p.mustQueue(token, "t", "k", fmt.Sprint(token-1))
	}

	p.mustQueue(n+1, "other", "k", "v")
	if failed := p.acks.wait(t, 2); len(failed) != 1 {
		t.Fatalf("failed: %v", failed)
	}

	for deadline := time.Now().Add(waitTimeout); denied.Hits() < 4; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("tried %d times", denied.Hits())
		}
	}

	if n := largest.Load(); n != 1 {
		t.Errorf("a topic that refuses records was sent %d at once", n)
	}

	denied.Remove()
	if failed := p.acks.wait(t, n+2); len(failed) != 1 {
		t.Fatalf("failed: %v", failed)
	}

	for i, r := range k.read(t, "t", n)[0] {
		if string(r.Value) != fmt.Sprint(i) {
			t.Fatalf("record %d is %s", i, r.Value)
		}
	}
	p.log.await(t, "topic can be written to again")
}

// After KAFKA_UNKNOWN_TOPIC_WAIT, a denied topic fails like a missing one.
func TestDeniedTopicTimesOut(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.SeedTopics(1, "t"))
	p := start(t, k, func(c *Config) { c.UnknownTopicWait = 500 * time.Millisecond })
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: "t", Err: kerr.TopicAuthorizationFailed, Count: -1})
	p.mustQueue(0, "t", "k", "v")
	p.acks.wait(t, 1)

	for token := uint64(1); token <= 5; token++ {
		p.mustQueue(token, "t", "k", "v")
	}

	p.acks.wait(t, 6)
	for i, token := range p.acks.order {
		if te, ok := errors.AsType[*TopicError](p.acks.err[token]); token != uint64(i) || i > 0 && !(ok && strings.Contains(te.remedy, "Write")) {
			t.Errorf("result %d is for token %d: %v", i, token, p.acks.err[token])
		}
	}

	if _, ok := errors.AsType[*TopicError](p.produceOrQueue(6, "t", "k", "v")); !ok {
		t.Error("taken")
	}
}
