package sink

import (
	"errors"
	"log/slog"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kfake"

	"walrelay/router"
)

// counts is an Acker that does not allocate.
type counts struct{ acked, failed int }

func (c *counts) Acked(_ uint64, err error) {
	if err != nil {
		c.failed++
		return
	}
	c.acked++
}

// offline returns a producer that has metadata for topic t and never connects.
func offline(tb testing.TB) *Producer {
	p, err := New(Config{
		Brokers: []string{"127.0.0.1:1"}, ClientID: "x", Compression: "none", MaxMessageBytes: 1000012, TopicPartitions: -1,
		TopicReplicationFactor: -1, TransactionalID: "x", TransactionInterval: time.Second,
	}, prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { p.Close(tb.Context()) })
	p.topics.get("t").info.Store(&topicInfo{limit: 1000012})
	p.topics.get("t").quiet.setPartitions("t", 6, p.caller.partitioner)
	return p
}

// cycle takes a record from Acquire back to the pool without calling kgo.
func cycle(tb testing.TB, p *Producer, to Acker, rec *router.Record, err error) {
	e := p.Acquire()
	e.Record.Topic = rec.Topic
	e.Record.Key = rec.Key
	e.Record.Value = rec.Value
	e.Record.Headers = append(e.Record.Headers, rec.Headers...)
	if err := p.admit(e, to, 1); err != nil {
		tb.Fatal(err)
	}
	e.topic.quiet.admit(e)
	e.promise(&e.kafka, err)
}

func record() *router.Record {
	return &router.Record{Topic: "t", Key: []byte("key"), Value: make([]byte, 300), Headers: make([]router.Header, 6)}
}

func TestEntryCycleDoesNotAllocate(t *testing.T) {
	p := offline(t)
	to := &counts{}
	rec := record()
	if n := testing.AllocsPerRun(1000, func() { cycle(t, p, to, rec, nil) }); n != 0 {
		t.Errorf("%v allocations per record", n)
	}
	if to.acked == 0 || p.Outstanding() != 0 {
		t.Errorf("acked %d, outstanding %d", to.acked, p.Outstanding())
	}
}

func BenchmarkEntryCycle(b *testing.B) {
	p := offline(b)
	to := &counts{}
	rec := record()
	b.ReportAllocs()
	for b.Loop() {
		cycle(b, p, to, rec, nil)
	}
}

// A pooled entry must not reference its last record.
func TestIdleEntryHoldsNothing(t *testing.T) {
	p := offline(t)
	rec := record()
	rec.Value = make([]byte, 900_000)
	cycle(t, p, &counts{}, rec, errors.New("failed"))
	e := p.Acquire()
	if e.kafka.Key != nil || e.kafka.Value != nil || e.Record.Value != nil || e.kafka.Context != nil || !e.kafka.Timestamp.IsZero() {
		t.Errorf("it holds %+v", e.kafka)
	}

	for _, h := range e.Record.Headers[:cap(e.Record.Headers)] {
		if h.Key != "" || h.Value != nil {
			t.Errorf("it holds header %q", h.Key)
		}
	}
	if e.footprint() > 2*retainedBytes {
		t.Errorf("it counts as %d bytes", e.footprint())
	}
}

func TestIdleEntriesAreBoundedInBytes(t *testing.T) {
	for _, size := range []int{100, 10_000, 900_000} {
		p := offline(t)
		rec := record()
		rec.Value = make([]byte, size)
		entries := make([]*Entry, 20_000)
		shared := make([]byte, size)
		for i := range entries {
			entries[i] = p.Acquire()
			entries[i].Record.Value = rec.Value
			entries[i].encoded = shared
		}

		for _, e := range entries {
			p.Release(e)
		}

		idle := p.pool.idle.Load()
		if idle > defaultBufferBytes+retainedBytes || idle < defaultBufferBytes/2 {
			t.Errorf("records of %d bytes: %d bytes idle", size, idle)
		}

		n := 0
		for p.pool.get() != nil {
			n++
		}
		if got := p.pool.idle.Load(); got != 0 {
			t.Errorf("%d entries taken, and %d bytes are idle still", n, got)
		}
	}
}

func TestRecordsInFlightDisplaceIdleEntries(t *testing.T) {
	p := offline(t)
	for range 20_000 {
		p.Release(&Entry{p: p})
	}

	e := p.Acquire()
	e.encoded = make([]byte, defaultBufferBytes)
	p.pool.charge(e)
	if free, idle := p.FreeBytes(), p.pool.idle.Load(); free > 0 || idle > retainedBytes {
		t.Errorf("with a full buffer, %d bytes are free and %d idle", free, idle)
	}
	if p.Release(e); p.FreeBytes() != defaultBufferBytes {
		t.Errorf("%d bytes are free after the release", p.FreeBytes())
	}
}

// Concurrent get and put must never give an entry to two owners.
func TestPoolUnderConcurrency(t *testing.T) {
	p := offline(t)
	busy := make(chan *Entry, 256)
	var owners sync.Map
	var wg sync.WaitGroup
	wg.Go(func() {
		defer close(busy)
		for range 30_000 {
			e := p.Acquire()
			if _, taken := owners.LoadOrStore(e, true); taken {
				t.Error("an entry has two owners")
				return
			}
			busy <- e
		}
	})

	for range 2 {
		wg.Go(func() {
			for e := range busy {
				owners.Delete(e)
				p.Release(e)
			}
		})
	}
	wg.Wait()
}

// BenchmarkProduce includes kgo, which accounts for all allocations per record.
func BenchmarkProduce(b *testing.B) {
	k := startFake(b, kfake.BlackholeProduce(), kfake.SeedTopics(6, "t"))
	p := start(b, k, nil)
	p.send(0, "t", "k", "v")
	p.acks.wait(b, 1)
	rec := record()
	to := &counts{}
	b.ReportAllocs()
	b.SetBytes(300)

	for b.Loop() {
		for p.Outstanding() > 16_000 {
			runtime.Gosched()
		}

		e := p.Acquire()
		e.Record.Topic = rec.Topic
		e.Record.Key = rec.Key
		e.Record.Value = rec.Value
		e.Record.Headers = append(e.Record.Headers, rec.Headers...)
		if err := p.Produce(e, to, 1); err != nil {
			b.Fatal(err)
		}
	}

	if err := p.Flush(b.Context()); err != nil {
		b.Fatal(err)
	}
	if to.failed > 0 {
		b.Errorf("%d failed", to.failed)
	}
}
