package replay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/sink"
)

// describeTimeout is short because a dry run otherwise works without Kafka.
const describeTimeout = 5 * time.Second

// warnIfCompacted writes to stderr directly, so that LOG_LEVEL cannot hide the warning.
func warnIfCompacted(ctx context.Context, stderr io.Writer, kafka sink.Config, log *slog.Logger, s *Survey) {
	topics, err := compactedTopics(ctx, kafka, log, s)
	for _, topic := range topics {
		fmt.Fprintf(stderr, "warning: topic %s is compacted: a replayed event supersedes newer records of its key, including tombstones. "+
			"Replay each key through its latest event, or use --topic.\n", topic)
	}

	if err != nil && ctx.Err() == nil {
		fmt.Fprintf(stderr, "warning: cannot check whether the topics are compacted (this needs DescribeConfigs): %v\n", err)
	}
}

// compactedTopics returns the surveyed topics on which a replayed event would supersede newer
// records of its key. With an error, the list may be incomplete.
func compactedTopics(ctx context.Context, kafka sink.Config, log *slog.Logger, s *Survey) (compacted []string, err error) {
	if len(s.Topics) == 0 {
		return nil, nil
	}

	client, err := cli.KafkaClient(kafka, log)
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
