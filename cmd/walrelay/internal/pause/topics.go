package pause

import (
	"context"
	"fmt"
	"io"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/router"
	"walrelay/sink"
)

// checkTopicNames rejects lists, patterns and other names that no topic can have.
func checkTopicNames(topics []string) error {
	for _, topic := range topics {
		if err := router.CheckTopic(topic); err != nil {
			return cli.Usagef("--topic: %w: write the full name of a topic, and repeat --topic for each", err)
		}
	}
	return nil
}

// noteMissingTopics points out a possible typo after a pause. Pausing a topic before its first event is valid.
func noteMissingTopics(ctx context.Context, w io.Writer, kafka sink.Config, topics []string) {
	if len(topics) == 0 {
		return
	}
	resp := cli.FetchMetadata(ctx, kafka, topics...)
	if resp == nil {
		return
	}

	for _, t := range resp.Topics {
		if t.ErrorCode == kerr.UnknownTopicOrPartition.Code && t.Topic != nil {
			fmt.Fprintf(w, "note: Kafka has no topic %s. If the name is wrong, run: %s resume%s\n", *t.Topic, cli.Program(ctx), topicFlags([]string{*t.Topic}))
		}
	}
}
