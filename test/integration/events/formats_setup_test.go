package events

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

// first returns a topic's first record. Fixture.Events recognizes only the native format.
func first(t *testing.T, f *fixture.Fixture, topic string) *kgo.Record {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(f.Kafka.Brokers(), ",")...), kgo.ConsumeTopics(topic),
		kgo.MetadataMinAge(50*time.Millisecond), kgo.MetadataMaxAge(200*time.Millisecond)) // the relay creates the topic
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	ctx := fixture.Within(t, fixture.Limit)
	for {
		fetches := client.PollRecords(ctx, 1)
		if records := fetches.Records(); len(records) > 0 {
			return records[0]
		}
		if ctx.Err() != nil {
			t.Fatalf("topic %s has no record: %v", topic, fetches.Err())
		}
	}
}
