package main

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/app/config"
	"walrelay/internal/conn/clusterid"
	"walrelay/internal/conn/seeds"
	"walrelay/internal/engine/setup"
	"walrelay/internal/store/shard"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
	"walrelay/sink"
)

// adviceTimeout limits the wait for each server if the answer serves only a message.
const adviceTimeout = 3 * time.Second

// topicVariables only choose a row's topic.
var topicVariables = []string{"ROUTER_TOPIC", "ROUTER_TOPIC_MAP", "ROUTER_TOPIC_REGEX", "ROUTER_TOPIC_RENAME"}

// warnOfOtherSettings compares a command's settings with those of the last leader, and returns the warning that it has
// written, or "". It ignores a variable that the command does not need, unless the operator has set it.
// The tables of OUTBOX_TABLES share their settings, so the first that has had a leader stands for all.
func warnOfOtherSettings(ctx context.Context, stderr io.Writer, advice string, unneeded []string, tables ...config.Pipeline) string {
	reading, done := context.WithTimeout(ctx, adviceTimeout)
	defer done()

	for _, p := range tables {
		outbox, _, err := setup.Routed(p.Config.Setup().ForReading())
		if err != nil {
			return ""
		}
		leaders, info, err := readLastLeaders(reading, outbox)
		if err != nil { // the command reports the errors that concern it
			return ""
		}
		if len(leaders) == 0 {
			continue
		}

		var cluster string
		if slices.ContainsFunc(leaders, func(s state.Settings) bool { return s.Routing.Cluster != "" }) {
			cluster = clusterid.Of(fetchMetadata(ctx, p.Config.Kafka))
		}

		for _, last := range leaders {
			differences := slices.DeleteFunc(state.For(outbox).Compare(last, info, cluster), func(d state.Difference) bool {
				return slices.Contains(unneeded, d.Variable) && os.Getenv(d.Variable) == ""
			})
			if len(differences) > 0 {
				warning := printer.Escape(fmt.Sprintf("this command has other settings than the last relay of table %s: %s. %s", outbox.Table, differences, advice))
				fmt.Fprintln(stderr, "warning:", warning)
				return warning
			}
		}
		break
	}
	return ""
}

// readLastLeaders returns the stored settings of each shard that has any.
func readLastLeaders(ctx context.Context, outbox *table.Outbox) (leaders []state.Settings, info table.Info, err error) {
	err = outbox.WithConn(ctx, func(conn *pgx.Conn, described table.Info) error {
		info = described
		sharding, err := state.For(outbox).ReadSharding(ctx, conn, info)
		if err != nil {
			return err
		}

		for _, id := range shard.All(sharding.Count) {
			last, err := state.For(outbox).Shard(id).ReadSettings(ctx, conn, info)
			if err != nil {
				return err
			}
			if last != (state.Settings{}) {
				leaders = append(leaders, last)
			}
		}
		return nil
	})
	return leaders, info, err
}

// fetchMetadata describes the cluster and some topics, without creating them. It returns nil unless Kafka responds promptly.
func fetchMetadata(ctx context.Context, kafka sink.Config, topics ...string) *kmsg.MetadataResponse {
	opts, err := kafka.Connect(slog.New(slog.DiscardHandler))
	if err != nil || len(kafka.Brokers) == 0 { // without addresses, the client would try localhost
		return nil
	}

	opts = append(opts, kgo.SeedBrokers(kafka.Brokers...), kgo.ClientID(kafka.ClientID), kgo.DisableClientMetrics())
	client, err := seeds.NewClient(opts, kgo.RequestRetries(len(kafka.Brokers)))
	if err != nil {
		return nil
	}
	defer client.Close()

	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{} // nil would request all topics
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &topic})
	}

	ctx, done := context.WithTimeout(ctx, adviceTimeout)
	defer done()
	resp, _ := req.RequestWith(ctx, client) // nil after an error
	return resp
}
