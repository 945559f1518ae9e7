package docs

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

// consumer is the name under which this binary emulates Kafka's console consumer.
const consumer = "kafka-console-consumer.sh"

func TestMain(m *testing.M) {
	name := filepath.Base(os.Args[0])
	var err error
	switch name {
	case consumer:
		err = consume(os.Args[1:])
	case outboxWorker:
		err = work()
	default:
		os.Exit(fixture.Run(m))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, name+":", err)
		os.Exit(1)
	}
}

// consume prints the values of the first records of a topic, a line each.
func consume(args []string) error {
	flags := flag.NewFlagSet(consumer, flag.ContinueOnError)
	brokers := flags.String("bootstrap-server", "", "")
	topic := flags.String("topic", "", "")
	most := flags.Int("max-messages", 1, "")
	flags.Bool("from-beginning", false, "")
	if err := flags.Parse(args); err != nil {
		return err
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(*brokers, ",")...), kgo.ConsumeTopics(*topic),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.UnknownTopicRetries(-1))
	if err != nil {
		return err
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(context.Background(), fixture.Limit)
	defer cancel()
	for n := 0; n < *most; {
		fetches := client.PollRecords(ctx, *most-n)
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("%d of %d records have come: %w", n, *most, err)
		}
		fetches.EachRecord(func(r *kgo.Record) { fmt.Println(string(r.Value)); n++ })
	}
	return nil
}
