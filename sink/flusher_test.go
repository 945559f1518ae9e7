package sink

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const ms = time.Millisecond

// nearby returns brokers that serve one request at a time, and have no other delay.
func nearby(service ...time.Duration) brokerDelays { return brokerDelays{service: service} }

func distant() brokerDelays { return brokerDelays{service: []time.Duration{ms}, distance: 70 * ms} }

func TestRequestsDoNotQueueInTheBroker(t *testing.T) {
	for _, service := range []time.Duration{2 * ms, 10 * ms, 40 * ms} {
		for _, brokers := range []int{1, 3} {
			for _, perService := range []float64{2.1, 3, 10} {
				t.Run(fmt.Sprintf("%d brokers, %v transactions in %v", brokers, perService, service), func(t *testing.T) {
					f := flow{
						delays: nearby(slices.Repeat([]time.Duration{service}, brokers)...),
						load:   streamLoad(600, 1, time.Duration(float64(service)/perService)),
					}
					if got := f.paced(t).p50; got > 2*service {
						t.Errorf("the median is %v, want at most %v", got, 2*service)
					}
				})
			}
		}
	}
}

func TestPacingDelaysNoOtherFlow(t *testing.T) {
	concurrent := brokerDelays{service: []time.Duration{0}, overlap: 20 * ms, jitter: 0.3}
	replicated := nearby(10*ms, 10*ms, 10*ms)
	busy := streamLoad(500, 1, ms)

	slowdown := func(p *timedProducer) {
		p.model.setService([]time.Duration{40 * ms})
		streamLoad(300, 1, 5*ms)(p)
		p.model.setService([]time.Duration{ms})
		streamLoad(200, 1, 5*ms)(p)
	}

	for name, f := range map[string]flow{
		"slow flow":                 {delays: replicated, load: streamLoad(200, 1, 200*ms)},
		"slow flow after a burst":   {delays: replicated, warmUp: busy, load: streamLoad(400, 1, 100*ms)},
		"fast broker":               {delays: nearby(ms / 2), load: streamLoad(500, 1, 5*ms)},
		"distant broker":            {delays: distant(), load: streamLoad(1000, 1, 5*ms)},
		"distant broker, slow":      {delays: distant(), load: streamLoad(300, 1, 50*ms)},
		"distant, after a slowdown": {delays: distant(), warmUp: slowdown, load: streamLoad(500, 1, 20*ms)},
		"concurrent broker":         {delays: concurrent, load: streamLoad(2000, 1, ms)},
		"long linger":               {delays: replicated, linger: 100 * ms, load: busy},
		"pool":                      {delays: replicated, load: streamLoad(200, 5, 10*ms)},
		"pool, distant":             {delays: distant(), load: streamLoad(400, 5, 10*ms)},
		"batches":                   {delays: replicated, load: batchLoad(5, 500, 300)},
		"batches after a burst":     {delays: replicated, warmUp: busy, load: batchLoad(5, 500, 300)},
		"batches, distant":          {delays: distant(), load: batchLoad(5, 500, 300)},
		"large batches, distant":    {delays: distant(), load: batchLoad(3, 30, 100_000)},
		"single rows":               {delays: replicated, warmUp: busy, load: batchLoad(50, 1, 300)},
		"backlog after a burst":     {delays: replicated, warmUp: busy, load: backlogLoad(5000, 1000)},
		"backlog, distant":          {delays: distant(), load: backlogLoad(5000, 1000)},
		"two brokers and one slow":  {delays: nearby(ms, ms, 40*ms), load: streamLoad(500, 1, 2*ms), brokers: []int32{0, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			got := f.paced(t)
			baseline := f.unpaced(t)
			if got.p50 > baseline.p50*11/10 || got.total > baseline.total*11/10 || got.p99 > baseline.p99*13/10 {
				t.Error("want a median and a total time that are at most 10% longer, and a p99 at most 30% longer")
			}
		})
	}
}

// A record is held for at most twice the response time of its own broker.
func TestFailingBrokerHoldsOthersOnlyBriefly(t *testing.T) {
	const service = 10 * ms
	for name, third := range map[string]time.Duration{"slower": 18 * ms, "slow": 80 * ms, "dead": time.Hour} {
		t.Run(name, func(t *testing.T) {
			f := flow{delays: nearby(service, service, service), load: streamLoad(1500, 1, ms), brokers: []int32{0, 1}}
			f.warmUp = func(p *timedProducer) {
				f.load(p)
				p.model.setService([]time.Duration{service, service, third})
			}

			if got := f.paced(t).p99; got > 3*service+ms {
				t.Errorf("the p99 of the other brokers is %v, want at most %v", got, 3*service+ms)
			}
		})
	}
}

func TestLinger(t *testing.T) {
	own := func(linger time.Duration) []kgo.Opt { return []kgo.Opt{kgo.ProducerLinger(linger)} }
	for name, c := range map[string]struct {
		setting            time.Duration
		opts               []kgo.Opt
		unhurried, hurried time.Duration
	}{
		"none":                  {},
		"default":               {setting: defaultLinger, unhurried: defaultLinger},
		"100ms":                 {setting: 100 * ms, unhurried: 100 * ms},
		"1s":                    {setting: time.Second, unhurried: time.Second},
		"the caller's":          {setting: defaultLinger, opts: own(30 * ms), unhurried: 30 * ms},
		"removed by the caller": {setting: defaultLinger, opts: own(0)},
		"only the caller's":     {opts: own(30 * ms), unhurried: 30 * ms, hurried: 30 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startTimed(t, nearby(ms), c.setting, c.opts...)
				wait := func(then func()) time.Duration {
					p.startMeasuring()
					p.produce(1)
					then()
					p.awaitOutstanding(0)
					time.Sleep(ms)
					return p.percentile(100) - ms
				}

				// The first record loads the topic. It can be sent before its linger has ended, and the
				// next record then shares that deadline. The second flush clears it.
				wait(p.SendNow)
				wait(p.SendNow)

				if got := wait(func() {}); got != c.unhurried {
					t.Errorf("a record lingered for %v, want %v", got, c.unhurried)
				}
				if got := wait(p.SendNow); got != c.hurried {
					t.Errorf("a hurried record lingered for %v, want %v", got, c.hurried)
				}
			})
		})
	}
}

// kgo starts its own, longer linger for the batch that follows a full one.
func TestRestOfLargeTransactionWaitsOnlyForLinger(t *testing.T) {
	const idle = time.Second
	f := flow{delays: distant(), maxBatch: 16 << 10, load: func(p *timedProducer) {
		time.Sleep(idle)
		for range 4 {
			p.produce(10_000)
		}
		p.SendNow()
		p.awaitOutstanding(0)
	}}

	if got, want := f.paced(t).total-idle, 75*ms+defaultLinger; got > want {
		t.Errorf("the transaction took %v, want at most %v", got, want)
	}
}

// slowHook widens the interval between the producer's hooks and kgo's handling of a produce response.
type slowHook struct{}

func (slowHook) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, _ kgo.BrokerE2E) {
	if key == int16(kmsg.Produce) {
		time.Sleep(ms)
	}
}

// kgo sends a partition's second batch only after it has handled the response to the first. A flush just before that misses it.
func TestFlushFollowsTheLastResponse(t *testing.T) {
	const service = 10 * ms
	synctest.Test(t, func(t *testing.T) {
		p := startTimed(t, nearby(service), defaultLinger, kgo.WithHooks(slowHook{}))
		p.send(0, "other", "key", "a client sends its very first request alone")
		p.awaitOutstanding(0)

		before := p.model.requests()
		p.produce(1)
		for p.model.requests() == before {
			time.Sleep(ms / 10)
		}
		time.Sleep(service + ms/2)

		p.startMeasuring()
		batchLoad(1, 1, 1)(p)
		if got, want := p.percentile(100), defaultLinger+service+2*ms; got > want {
			t.Errorf("the second record took %v, want at most %v", got, want)
		}
	})
}

func TestFlushesOfASlowFlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startTimed(t, distant(), defaultLinger)
		batchLoad(1, 1, 1)(p)

		before := p.flushes.Load()
		for range 20 {
			time.Sleep(10 * ms)
			batchLoad(1, 3, 300)(p)
		}
		if got := p.flushes.Load() - before; got != 20 {
			t.Errorf("20 batches caused %d flushes, each of which visits every partition", got)
		}
	})
}

func TestManyPartitionsLengthenTheLinger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startTimed(t, nearby(ms), defaultLinger)
		if _, err := kadm.NewClient(p.client.Load()).CreateTopic(t.Context(), 4999, 1, nil, "wide"); err != nil {
			t.Fatal(err)
		}
		p.send(0, "wide", "key", "value")
		p.awaitOutstanding(0)

		p.produce(1)
		p.awaitOutstanding(0)
		if got := p.percentile(100) - ms; got != 20*ms {
			t.Errorf("with 5,000 partitions, a record lingered for %v, want 20ms", got)
		}

		p.startMeasuring()
		streamLoad(1, 1, 0)(p)
		p.awaitOutstanding(0)
		if got := p.percentile(100) - ms; got != 0 {
			t.Errorf("a hurried record lingered for %v", got)
		}
	})
}

func TestNoFlushesDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startTimed(t, nearby(10*ms), defaultLinger)
		streamLoad(200, 1, ms)(p)
		p.model.fake.Close()
		streamLoad(20, 1, ms)(p)
		time.Sleep(time.Second)

		before := p.flushes.Load()
		time.Sleep(20 * time.Second)
		if got := p.flushes.Load() - before; got > 0 || p.Outstanding() == 0 {
			t.Errorf("%d flushes for %d waiting records", got, p.Outstanding())
		}
	})
}

func TestFlushAndCloseAreNotHeld(t *testing.T) {
	for name, call := range map[string]func(*timedProducer){
		"Flush": func(p *timedProducer) { _ = p.Flush(p.t.Context()) },
		"Close": func(p *timedProducer) { p.Close(p.t.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startTimed(t, nearby(10*ms), defaultLinger)
				streamLoad(300, 1, ms)(p)
				p.awaitOutstanding(0)

				before := p.model.requests()
				for range 2 {
					p.produce(1)
					p.SendNow()
					time.Sleep(ms)
				}

				if got := p.model.requests() - before; got != 1 {
					t.Fatalf("%d requests were sent, want the second record to be held", got)
				}

				go call(p)
				synctest.Wait()
				if got := p.model.requests() - before; got != 2 {
					t.Errorf("%d requests were sent, want 2", got)
				}
				p.awaitOutstanding(0)
			})
		})
	}
}
