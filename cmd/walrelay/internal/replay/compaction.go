package replay

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/cmd/walrelay/internal/cli"
)

// describeTimeout is short because a dry run otherwise works without Kafka.
const describeTimeout = 5 * time.Second

// CompactedTopics returns the surveyed topics on which a replayed event would supersede newer
// records of its key. With an error, the list may be incomplete.
func (r *Replay) CompactedTopics(ctx context.Context, s *Survey) (compacted []string, err error) {
	if len(s.Topics) == 0 {
		return nil, nil
	}

	client, err := cli.KafkaClient(r.o.Kafka, r.o.Log)
	if err != nil {
		return nil, err
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()

	topics, err := kadm.NewClient(client).DescribeTopicConfigs(ctx, slices.Sorted(maps.Keys(s.Topics))...)
	for _, topic := range topics {
		if err == nil && !errors.Is(topic.Err, kerr.UnknownTopicOrPartition) { // a new topic has nothing to supersede
			err = topic.Err
		}
		for _, c := range topic.Configs {
			if c.Key == "cleanup.policy" && strings.Contains(c.MaybeValue(), "compact") {
				compacted = append(compacted, topic.Name)
			}
		}
	}

	return compacted, err
}
