package sink

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/router"
)

// timedProducer measures the time from Produce to the acknowledgement, and counts the client's flushes.
type timedProducer struct {
	*running
	model   *brokerModel
	random  *rand.Rand
	flushes atomic.Int64

	mu struct {
		sync.Mutex
		sent     []time.Time // by the record's key
		measured int         // the key of the first record that is measured
		took     map[int32][]time.Duration
	}
}

func startTimed(t *testing.T, delays brokerDelays, linger time.Duration, opts ...kgo.Opt) *timedProducer {
	return flow{delays: delays}.start(t, linger, opts...)
}

func (f flow) start(t *testing.T, linger time.Duration, opts ...kgo.Opt) *timedProducer {
	p := &timedProducer{model: startModel(t, f.delays), random: rand.New(rand.NewPCG(1, 2))}
	p.startMeasuring()

	configure := func(cfg *Config) {
		cfg.Linger = linger
		cfg.MaxMessageBytes = cmp.Or(f.maxBatch, cfg.MaxMessageBytes)
		cfg.Compression = "none"
	}
	p.running = start(t, p.model.kafka, configure, append(opts, kgo.Dialer(p.model.dial), kgo.WithHooks(p), kgo.WithLogger(p))...)
	return p
}

func (*timedProducer) Level() kgo.LogLevel { return kgo.LogLevelInfo }

func (p *timedProducer) Log(_ kgo.LogLevel, msg string, _ ...any) {
	if msg == "flushing" {
		p.flushes.Add(1)
	}
}

func (*timedProducer) Acked(uint64, error) {}

func (p *timedProducer) OnProduceRecordUnbuffered(r *kgo.Record, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	key, _ := strconv.Atoi(string(r.Key))
	if err == nil && r.Topic == modelTopic && key >= p.mu.measured {
		p.mu.took[r.Partition] = append(p.mu.took[r.Partition], time.Since(p.mu.sent[key]))
	}
}

// startMeasuring discards the times of all earlier records.
func (p *timedProducer) startMeasuring() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.mu.measured = len(p.mu.sent)
	p.mu.took = make(map[int32][]time.Duration)
}

// percentile covers the records of the given brokers, or of all.
func (p *timedProducer) percentile(n int, brokers ...int32) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	var all []time.Duration
	for broker, took := range p.mu.took {
		if len(brokers) == 0 || slices.Contains(brokers, broker) {
			all = append(all, took...)
		}
	}

	slices.Sort(all)
	return all[(len(all)-1)*n/100]
}

func (p *timedProducer) produce(bytes int) {
	p.mu.Lock()
	key := strconv.Itoa(len(p.mu.sent))
	p.mu.sent = append(p.mu.sent, time.Now())
	p.mu.Unlock()

	if err := p.offer(p, 0, router.Record{Topic: modelTopic, Key: []byte(key), Value: make([]byte, bytes)}); err != nil {
		p.t.Fatal(err)
	}
}

// hurry calls SendNow. If only the client lingers, SendNow does nothing, so it flushes the client instead.
func (p *timedProducer) hurry() {
	p.SendNow()
	if p.cfg.Linger == 0 {
		_ = p.Flush(p.canceled)
	}
}

// awaitOutstanding waits until at most n records are unacknowledged.
func (p *timedProducer) awaitOutstanding(n int64) {
	for deadline := time.Now().Add(waitTimeout); p.Outstanding() > n; time.Sleep(time.Millisecond / 4) {
		if time.Now().After(deadline) {
			p.t.Fatalf("%d records were never acknowledged", p.Outstanding())
		}
	}
}

// A load produces records as one of the relay's sources does.
type load func(*timedProducer)

// streamLoad hurries after each of a number of transactions, which commit at random times with a mean interval.
func streamLoad(transactions, rows int, interval time.Duration) load {
	return func(p *timedProducer) {
		for range transactions {
			for range rows {
				p.produce(1)
			}
			p.hurry()
			time.Sleep(time.Duration(float64(interval) * p.random.ExpFloat64()))
		}
	}
}

// batchLoad waits for each batch before it reads the next, as polls, retries and a replay do.
func batchLoad(batches, rows, bytes int) load {
	return func(p *timedProducer) {
		for range batches {
			for range rows {
				p.produce(bytes)
				time.Sleep(70 * time.Microsecond)
			}
			p.hurry()
			p.awaitOutstanding(0)
		}
	}
}

// backlogLoad keeps a window of records in flight, and hurries only at the end.
func backlogLoad(rows int, window int64) load {
	return func(p *timedProducer) {
		for range rows {
			p.awaitOutstanding(window)
			p.produce(300)
			time.Sleep(70 * time.Microsecond)
		}
		p.hurry()
		p.awaitOutstanding(0)
	}
}

// A flow is a load on modeled brokers, in virtual time.
type flow struct {
	delays   brokerDelays
	linger   time.Duration // 0 for the default
	maxBatch int32         // KAFKA_MAX_MESSAGE_BYTES; 0 for the default
	warmUp   load          // nil to run load twice
	load     load
	brokers  []int32 // whose records are measured; nil for all
}

type flowResult struct{ p50, p99, total time.Duration }

func (f flow) paced(t *testing.T) flowResult { return f.run(t, cmp.Or(f.linger, defaultLinger)) }

// unpaced leaves the linger to kgo, and flushes after every transaction.
func (f flow) unpaced(t *testing.T) flowResult {
	return f.run(t, 0, kgo.ProducerLinger(cmp.Or(f.linger, defaultLinger)))
}

func (f flow) run(t *testing.T, linger time.Duration, opts ...kgo.Opt) (r flowResult) {
	if f.warmUp == nil {
		f.warmUp = f.load
	}

	synctest.Test(t, func(t *testing.T) {
		p := f.start(t, linger, opts...)
		f.warmUp(p)

		p.startMeasuring()
		began := time.Now()
		f.load(p)
		r.total = time.Since(began)

		time.Sleep(time.Second)
		r.p50 = p.percentile(50, f.brokers...)
		r.p99 = p.percentile(99, f.brokers...)
	})

	t.Logf("KAFKA_LINGER=%v: p50 %v, p99 %v, total %v", linger, r.p50, r.p99, r.total)
	return r
}
