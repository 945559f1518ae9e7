package delivery

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// Readiness reports the error while Kafka rejects all records. It recovers when publishing does,
// even if a row is dead-lettered.
func TestReadinessReportsProduceErrors(t *testing.T) {
	t.Parallel()
	k := harness.FakeKafka(t, localdev.BrokerOptions{})
	var healthy atomic.Bool
	k.Cluster().ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
		k.Cluster().KeepControl()
		if healthy.Load() {
			return nil, nil, false
		}
		return refuseAll(req.(*kmsg.ProduceRequest), kerr.NotEnoughReplicas.Code), nil, true
	})

	f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), fixture.Set("KAFKA_BROKERS", k.Addr()))
	insertCreatedAt(t, f, 12, "now() - interval '1 hour'")
	f.DB.Exec(t, "CHECKPOINT") // a row that is newer than the latest one cannot have waited for an hour
	r := f.Relay(t)
	observe(t, r)
	message := ""
	fixture.Await(t, "the relay reports the refusal", func() bool {
		if err := r.Relay.Ready(); err != nil {
			message = err.Error()
		}
		return strings.Contains(message, "NOT_ENOUGH_REPLICAS")
	})
	if !strings.Contains(message, "while 12 rows are pending") {
		t.Error(message)
	}

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', 'x', 'created', '{}', 'no topic')")
	healthy.Store(true)
	f.Settled(t)
	fixture.Await(t, "a row is dead-lettered, and the relay is ready", func() bool {
		s := r.Status()
		return s.Ready && len(s.DeadLetters) == 1 && s.DeadLetters[0].Rows == 1 && s.Pending != nil && *s.Pending == 0
	})
}

// refuseAll builds a response that fails every partition with code.
func refuseAll(req *kmsg.ProduceRequest, code int16) *kmsg.ProduceResponse {
	resp := req.ResponseKind().(*kmsg.ProduceResponse)
	for _, topic := range req.Topics {
		rt := kmsg.NewProduceResponseTopic()
		rt.Topic = topic.Topic
		rt.TopicID = topic.TopicID
		for _, partition := range topic.Partitions {
			rp := kmsg.NewProduceResponseTopicPartition()
			rp.Partition = partition.Partition
			rp.ErrorCode = code
			rt.Partitions = append(rt.Partitions, rp)
		}
		resp.Topics = append(resp.Topics, rt)
	}
	return resp
}
