package demo

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/outbox/identity"
	"walrelay/sink/seeds"
)

// discoveryPause bounds both the time until the consumer notices a new topic, and the fetch that it must finish first.
const discoveryPause = 200 * time.Millisecond

// consumer reads all topics. It reports the order service's events to the ledger, and shows any other record in full.
type consumer struct {
	client *kgo.Client
	events *ledger
	view   *view
}

// newConsumer creates the order service's topics first. A consumer discovers a new topic only on its
// next metadata refresh, and that delay would be mistaken for relay latency.
func newConsumer(ctx context.Context, brokers, topics []string, events *ledger, v *view) (*consumer, error) {
	client, err := seeds.NewClient([]kgo.Opt{kgo.SeedBrokers(brokers...)},
		kgo.ConsumeRegex(), kgo.ConsumeTopics(".*"), kgo.ConsumeExcludeTopics(`^walrelay\.checkpoints$`),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.MetadataMinAge(discoveryPause), kgo.MetadataMaxAge(discoveryPause), kgo.FetchMaxWait(discoveryPause))
	if err != nil {
		return nil, fmt.Errorf("start the consumer: %w", err)
	}

	if err := createTopics(ctx, client, topics); err != nil {
		client.Close()
		return nil, fmt.Errorf("create the topics of the demo: %w", err)
	}

	return &consumer{client: client, events: events, view: v}, nil
}

func createTopics(ctx context.Context, client *kgo.Client, topics []string) error {
	created, err := kadm.NewClient(client).CreateTopics(ctx, -1, -1, nil, topics...)
	if err != nil {
		return err
	}
	return created.Error()
}

// run reads until ctx ends.
func (c *consumer) run(ctx context.Context) error {
	for {
		fetches := c.client.PollFetches(ctx)
		now := time.Now()
		if ctx.Err() != nil {
			return nil
		}

		if err := fetches.Err(); err != nil {
			return fmt.Errorf("consume: %w", err)
		}
		fetches.EachRecord(func(r *kgo.Record) { c.report(r, now) })
	}
}

func (c *consumer) report(r *kgo.Record, at time.Time) {
	id, _ := outbox.ParseEventID(identity.Detect(r).Read(r).ID) // the ledger does not know an invalid id
	if eventType, ours := c.events.typeOf(id); ours {
		c.events.consumed(arrival{id: id, topic: r.Topic, key: string(r.Key), eventType: eventType, at: at})
	} else {
		c.view.record(r)
	}
}
