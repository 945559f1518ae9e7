package sink

import (
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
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
			rt.Topic = topic.Topic
			rt.TopicID = topic.TopicID
			for _, partition := range topic.Partitions {
				rp := kmsg.NewProduceResponseTopicPartition()
				rp.Partition = partition.Partition
				rp.ErrorCode = kerr.NotEnoughReplicas.Code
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
	r := newFailureStats(slog.New(slog.DiscardHandler))
	r.parseDebugLog("produced", []any{
		"broker", "1", "to", "a.b[0{0=>7}, 1{retrying@-1,12(NOT_LEADER_FOR_PARTITION: For requests [x] (y))}], c[3{retrying@-1,1(REQUEST_TIMED_OUT: z)}]",
	})
	r.parseDebugLog("wrote Produce v9", []any{"to", "c[3{retrying@-1,1(REQUEST_TIMED_OUT: z)}]"})
	if r.mu.counts["NOT_LEADER_FOR_PARTITION"] != 1 || r.mu.counts["REQUEST_TIMED_OUT"] != 1 || r.mu.last.Topic != "c" {
		t.Errorf("%v, last %+v", r.mu.counts, r.mu.last)
	}
}

func TestLeaderOfNewTopicMayBeLate(t *testing.T) {
	t.Parallel()
	const warning = "kafka returned a retriable error: retrying the records"
	p := start(t, startFake(t), nil)
	p.send(0, "new", "k", "v")
	p.acks.wait(t, 1)

	retry := func(age time.Duration) {
		created := p.topics.get("new").createdAt.Swap(new(time.Now().Add(-age)))
		if created == nil {
			t.Fatal("the producer has not created the topic")
		}
		p.failures.parseDebugLog("produced", []any{"to", "new[0{retrying@-1,1(NOT_LEADER_FOR_PARTITION: x)}]"})
	}

	retry(0)
	if counts, last := p.Refusals(); counts["NOT_LEADER_FOR_PARTITION"] != 1 || !last.At.IsZero() || p.log.count(warning) > 0 {
		t.Errorf("counted %v, reported %+v and logged\n%s", counts, last, p.log)
	}

	retry(newTopicWait)
	if _, last := p.Refusals(); last.Topic != "new" || p.log.count(warning) != 1 {
		t.Errorf("a lasting failure was reported as %+v and logged as\n%s", last, p.log)
	}
}

func TestLaneCountsTheLateLeaderOfNewTopic(t *testing.T) {
	t.Parallel()
	s := startShared(t, startFake(t))
	lane := newSource(t, s).Lane
	s.topics.get("new").createdAt.Store(new(time.Now()))

	lane.s.mu.Lock()
	lane.topics["new"] = &laneTopic{records: 1}
	lane.s.mu.Unlock()
	lane.records.Store(1)
	defer lane.records.Store(0)

	s.failures.parseDebugLog("produced", []any{"to", "new[0{retrying@-1,1(NOT_LEADER_FOR_PARTITION: x)}]"})
	if counts, last := lane.Refusals(); counts["NOT_LEADER_FOR_PARTITION"] != 1 || last.Reason != "" {
		t.Errorf("counted %v, and reported %+v", counts, last)
	}
}

func TestOutageIsLoggedOnceForAllTopics(t *testing.T) {
	const topics = 50
	log := &logBuffer{}
	p, err := New(testConfig([]string{"127.0.0.1:1"}), prometheus.NewRegistry(), slog.New(slog.NewTextHandler(log, nil))) // never connects
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close(t.Context())

	for outage := 1; outage <= 2; outage++ {
		p.failures.observeAge(delayThreshold)
		p.failures.recordError("other", kerr.NotLeaderForPartition) // counted, but logged elsewhere
		for n := range topics {
			p.failures.parseDebugLog("produced", []any{"to", fmt.Sprintf("t%d[0{retrying@-1,1(NOT_LEADER_FOR_PARTITION: x)}]", n)})
		}
		p.failures.observeAge(0)
		if n := log.count("kafka returned a retriable error: retrying the records"); n != outage {
			t.Errorf("%d warnings for %d outages", n, outage)
		}
	}

	for n := range topics {
		p.topics.notReady(p.topics.get(fmt.Sprint("t", n)), kerr.LeaderNotAvailable)
	}

	for _, topic := range p.topics.all() {
		p.topics.markWritable(topic)
	}
	if warned, recovered := log.count("topic is not ready"), log.count("topic can be written to again"); warned != 1 || recovered != 1 {
		t.Errorf("%d topics are logged as not ready, and %d as recovered", warned, recovered)
	}
}
