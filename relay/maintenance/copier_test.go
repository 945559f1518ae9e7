package maintenance

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/caarlos0/env/v11"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"walrelay/outbox"
	"walrelay/postgres/deadletter"
	"walrelay/router"
	"walrelay/sink"
)

// newTestCopier starts a copier and a fake Kafka that rejects the batches selected by refuses.
func newTestCopier(t *testing.T, refuses func(batch []byte) bool) (*copier, *kgo.Client) {
	t.Helper()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.DefaultNumPartitions(1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(kafka.Close)

	kafka.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
		kafka.KeepControl()
		produce := req.(*kmsg.ProduceRequest)
		if !refuses(produce.Topics[0].Partitions[0].Records) {
			return nil, nil, false
		}

		resp := produce.ResponseKind().(*kmsg.ProduceResponse)
		topic := kmsg.NewProduceResponseTopic()
		partition := kmsg.NewProduceResponseTopicPartition()
		topic.Topic = produce.Topics[0].Topic
		topic.TopicID = produce.Topics[0].TopicID
		partition.ErrorCode = kerr.InvalidRecord.Code
		topic.Partitions = append(topic.Partitions, partition)
		resp.Topics = append(resp.Topics, topic)
		return resp, nil, true
	})

	var cfg sink.Config
	given := map[string]string{"KAFKA_BROKERS": strings.Join(kafka.ListenAddrs(), ","), "KAFKA_MAX_MESSAGE_BYTES": "2000", "KAFKA_COMPRESSION": "none"}
	if err := env.ParseWithOptions(&cfg, env.Options{Environment: given}); err != nil {
		t.Fatal(err)
	}

	c := newCopier(Options{
		DeadLetterTopic: "dead",
		Kafka:           cfg,
		IsLeader:        func() bool { return false },
		Registry:        prometheus.NewRegistry(),
		Log:             slog.New(slog.DiscardHandler),
	})

	ctx, end := context.WithCancel(context.Background())
	var group errgroup.Group
	running := make(chan struct{})
	group.Go(func() error { return c.withSink(ctx, func(ctx context.Context) { close(running); <-ctx.Done() }) })
	<-running
	t.Cleanup(func() {
		end()
		if err := group.Wait(); err != nil {
			t.Error(err)
		}
	})

	reader, err := kgo.NewClient(kgo.SeedBrokers(kafka.ListenAddrs()...), kgo.ConsumeTopics("dead"), kgo.MetadataMinAge(10*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(reader.Close)
	return c, reader
}

func newCopy(key, payload string) *deadletter.Copy {
	return &deadletter.Copy{Event: outbox.Event{AggregateID: []byte(key), Payload: []byte(payload)}, Cause: router.DeadLetter{Reason: "poison"}, HasValue: true}
}

// A rejected copy is retried without its value and then skipped. Neither blocks other copies.
func TestCopiesThatKafkaRefuses(t *testing.T) {
	c, reader := newTestCopier(t, func(batch []byte) bool { return strings.Contains(string(batch), "refused") })
	copies := []*deadletter.Copy{
		newCopy("a", "first"), newCopy("b", strings.Repeat("x", 3000)), newCopy("c", "refused"),
		newCopy("refused", "d"), newCopy("e", "last"),
	}

	ctx, done := context.WithTimeout(t.Context(), time.Minute)
	defer done()
	if err := c.copy(ctx, copies); err != nil {
		t.Fatal(err)
	}

	for _, l := range copies {
		if !l.Done {
			t.Errorf("the copy with key %s is not done", l.Event.AggregateID)
		}
	}

	reading, done := context.WithTimeout(ctx, 15*time.Second)
	defer done()
	var got []string
	for len(got) < 4 && reading.Err() == nil {
		reader.PollFetches(reading).EachRecord(func(r *kgo.Record) {
			last := r.Headers[len(r.Headers)-1]
			got = append(got, fmt.Sprintf("%s=%s %s", r.Key, r.Value, last.Value))
		})
	}

	slices.Sort(got)
	if want := []string{"a=first poison", "b= omitted", "c= omitted", "e=last poison"}; !slices.Equal(got, want) {
		t.Errorf("copies %q, want %q", got, want)
	}
}
