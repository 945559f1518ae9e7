package sink

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kgo retries NOT_ENOUGH_REPLICAS silently, so the producer must report it.
func TestRetriableErrorIsLoggedOnceAndCounted(t *testing.T) {
	t.Parallel()
	k := startFake(t, kfake.DefaultNumPartitions(1))
	p := start(t, k, nil)
	p.send(0, "orders", "k", "v")
	if failed := p.acks.wait(t, 1); len(failed) > 0 {
		t.Fatal(failed)
	}
	var well atomic.Bool
	k.fake.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.fake.KeepControl()
		if well.Load() {
			return nil, nil, false
		}
		asked := req.(*kmsg.ProduceRequest)
		resp := asked.ResponseKind().(*kmsg.ProduceResponse)
		for _, topic := range asked.Topics {
			rt := kmsg.NewProduceResponseTopic()
			rt.Topic, rt.TopicID = topic.Topic, topic.TopicID
			for _, partition := range topic.Partitions {
				rp := kmsg.NewProduceResponseTopicPartition()
				rp.Partition, rp.ErrorCode = partition.Partition, kerr.NotEnoughReplicas.Code
				rt.Partitions = append(rt.Partitions, rp)
			}
			resp.Topics = append(resp.Topics, rt)
		}
		return resp, nil, true
	})
	p.send(1, "orders", "k", "v")
	limit := time.Now().Add(20 * time.Second)
	counts, last := p.Refusals()
	for ; counts["NOT_ENOUGH_REPLICAS"] < 3; counts, last = p.Refusals() {
		if time.Now().After(limit) {
			t.Fatalf("counted %v; the log has\n%s", counts, p.log)
		}
		time.Sleep(10 * time.Millisecond)
	}
	if last.Topic != "orders" || last.At.IsZero() {
		t.Errorf("the last is %+v", last)
	}
	if n := strings.Count(p.log.String(), "reason=NOT_ENOUGH_REPLICAS"); n != 1 || !strings.Contains(p.log.String(), "min.insync.replicas") {
		t.Errorf("named %d times, in\n%s", n, p.log)
	}
	well.Store(true)
	if failed := p.acks.wait(t, 2); len(failed) > 0 {
		t.Error(failed)
	}
	if n := p.Published(); n != 2 {
		t.Errorf("%d published", n)
	}
}

func TestParseDebugLog(t *testing.T) {
	r := newFailureStats(nil)
	r.mu.logged["NOT_LEADER_FOR_PARTITION a.b"], r.mu.logged["REQUEST_TIMED_OUT c"] = true, true
	r.parseDebugLog("produced", []any{
		"broker", "1", "to", "a.b[0{0=>7}, 1{retrying@-1,12(NOT_LEADER_FOR_PARTITION: For requests [x] (y))}], c[3{retrying@-1,1(REQUEST_TIMED_OUT: z)}]",
	})
	r.parseDebugLog("wrote Produce v9", []any{"to", "c[3{retrying@-1,1(REQUEST_TIMED_OUT: z)}]"})
	if r.mu.counts["NOT_LEADER_FOR_PARTITION"] != 1 || r.mu.counts["REQUEST_TIMED_OUT"] != 1 || r.mu.last.Topic != "c" {
		t.Errorf("%v, last %+v", r.mu.counts, r.mu.last)
	}
}
