package sink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/router"
)

// startVirtualEventHubs is like startVirtualFake, but every host name leads to the broker.
func startVirtualEventHubs(t *testing.T) (*kafka, kgo.Opt) {
	k, _ := startVirtualFake(t)
	dial := k.client.OptValue(kgo.Dialer).(dialFunc)
	return k, kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
		return dial(ctx, network, k.brokers[0])
	})
}

func asEventHubs(c *Config) {
	c.Brokers = []string{"shop.servicebus.invalid:9092"}
	c.Compression = "none"
}

// limitIngress rejects all produce requests for the rest of a second once they have carried this many bytes.
func (k *kafka) limitIngress(bytes int) {
	var second int64
	var used int
	k.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.PolicyViolation, Count: -1, When: func(req kmsg.Request) bool {
		if now := time.Now().Unix(); now != second {
			second = now
			used = 0
		}
		if used >= bytes {
			return true
		}

		used += len(req.AppendTo(nil))
		return false
	}})
}

func TestBacklogDrainsInOrderUnderAnEventHubsQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, dialer := startVirtualEventHubs(t)
		k.create(t, "t", 3, map[string]string{"max.message.bytes": "2000"}) // several batches of a partition are in flight
		k.limitIngress(20_000)
		p := start(t, k, asEventHubs, dialer)

		const records = 1000
		acked := make([]bool, records)
		for rounds, failed := 0, true; failed; rounds++ {
			if rounds == 100 {
				t.Fatal("the backlog does not drain")
			}

			to := &session{acked: acked}
			for i, done := range slices.Clone(acked) {
				if done {
					continue
				}

				e := p.Acquire()
				e.Record = router.Record{Topic: "t", Key: fmt.Append(nil, i%10), Value: fmt.Appendf(nil, "%0200d", i)}
				if err := p.Send(t.Context(), e, to, uint64(i)); err != nil {
					t.Fatal(err)
				}
			}

			time.Sleep(time.Second)
			err := to.Failure()
			failed = err != nil
			if failed && (Classify(err) != Session || !errors.Is(err, ErrOverQuota)) {
				t.Fatalf("a record failed with class %v: %v", Classify(err), err)
			}
		}

		if n := k.end(t, "t"); n != records {
			t.Errorf("the topic has %d records, want %d", n, records)
		}
		last := make(map[string]string)
		for _, partition := range k.read(t, "t", records, dialer) {
			for _, r := range partition {
				if string(r.Value) <= last[string(r.Key)] {
					t.Fatalf("record %s is out of order", strings.TrimLeft(string(r.Value), "0"))
				}
				last[string(r.Key)] = string(r.Value)
			}
		}

		if p.log.count("kafka is throttling the relay: a quota is exceeded") != 1 || p.ThrottledSince().IsZero() {
			t.Error("the throttling is not reported once")
		}
		if _, refusal := p.Refusals(); refusal.Reason != kerr.PolicyViolation.Message {
			t.Errorf("the last failure is %+v", refusal)
		}
		if n := p.metrics.dataLoss.Load(); n != 0 {
			t.Errorf("%d losses are reported", n)
		}
	})
}

// An aborted transaction uses up the quota too, so transactions must shrink until one fits.
func TestTransactionsShrinkUnderAnEventHubsQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, dialer := startVirtualEventHubs(t)
		k.create(t, "t", 1, map[string]string{"max.message.bytes": "20000"})
		k.limitIngress(100_000)
		p := start(t, k, func(c *Config) { asEventHubs(c); c.Transactional = true }, dialer)

		const records = 50
		for rounds := 0; ; rounds++ {
			next := int(p.resume(t, "shard").Position.XID) + 1
			if next > records {
				break
			}
			if rounds == 30 {
				t.Fatalf("only %d records are committed", next-1)
			}

			to := &saver{acks: newAcks()}
			for token := next; token <= records; token++ {
				if err := p.offer(to, uint64(token), router.Record{Topic: "t", Value: make([]byte, 10_000)}); err != nil {
					t.Fatal(err)
				}
			}

			for _, err := range to.wait(t, records+1-next) {
				if Classify(err) != Session || !strings.Contains(err.Error(), "throughput units") {
					t.Fatalf("a record failed with class %v: %v", Classify(err), err)
				}
			}
			time.Sleep(time.Second)
		}

		k.limitIngress(0)
		if _, err := p.Resume(t.Context(), "shard"); err == nil || !strings.Contains(err.Error(), "throughput units") {
			t.Errorf("Resume over the quota returned %v", err)
		}
	})
}

func TestProduceTimeout(t *testing.T) {
	for want, change := range map[int32]func(*Config){10_000: nil, 30_000: asEventHubs} {
		synctest.Test(t, func(t *testing.T) {
			k, dialer := startVirtualEventHubs(t)
			var got atomic.Int32
			k.fake.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
				got.Store(req.(*kmsg.ProduceRequest).TimeoutMillis)
				return nil, nil, false
			})

			p := start(t, k, change, dialer)
			p.send(0, "t", "k", "v")
			if p.acks.wait(t, 1); got.Load() != want {
				t.Errorf("the request has a timeout of %d ms, want %d", got.Load(), want)
			}
		})
	}
}
