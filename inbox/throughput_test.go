package inbox_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/inbox"
	"walrelay/test/harness"
)

// BenchmarkBacklog measures how fast a consumer handles good events on a topic with six partitions. To compare with an
// earlier release, copy this file into its checkout.
func BenchmarkBacklog(b *testing.B) {
	for _, load := range []backlog{
		{name: "spread", events: 20_000, keys: 1000, bytes: 300},
		{name: "one-key", events: 10_000, keys: 1, bytes: 300},
		{name: "one-key-large", events: 5000, keys: 1, bytes: 20_000}, // the partition is paused while the others are idle
	} {
		b.Run(load.name, func(b *testing.B) {
			var took time.Duration
			for b.Loop() {
				took += load.consume(b)
			}
			b.ReportMetric(float64(b.N*load.events)/took.Seconds(), "events/s")
		})
	}
}

type backlog struct {
	name                string
	events, keys, bytes int
}

// consume returns the time from the first event to the last.
func (load backlog) consume(b *testing.B) (took time.Duration) {
	_, pool := database(b)
	kafka := harness.Kafka(b)
	topic := kafka.Topic(b, 6)
	records := make([]*kgo.Record, load.events)
	for i := range records {
		records[i] = withHeaders(topic, fmt.Sprint(i%load.keys), "event_id", fmt.Sprintf("%s%012x", id[:24], i))
		records[i].Value = make([]byte, load.bytes)
		rand.Read(records[i].Value)
	}

	if err := kafka.Client(b).ProduceSync(b.Context(), records...).FirstErr(); err != nil {
		b.Fatal(err)
	}

	in, err := inbox.New(pool, inbox.Config{Consumer: topic})
	if err != nil {
		b.Fatal(err)
	}

	ctx, stop := context.WithCancel(b.Context())
	defer stop()
	var handled atomic.Int64
	var began time.Time
	c := inbox.Consumer[pgx.Tx]{Inbox: in, Handle: func(ctx context.Context, tx pgx.Tx, e inbox.Event) error {
		switch int(handled.Add(1)) {
		case 1:
			began = time.Now()
		case load.events:
			took = time.Since(began)
			stop()
		}
		return recordEffect(ctx, tx, e)
	}}
	if err := c.Run(ctx, kgo.SeedBrokers(strings.Split(kafka.Brokers(), ",")...), kgo.ConsumeTopics(topic)); err != nil {
		b.Fatal(err)
	}
	return took
}
