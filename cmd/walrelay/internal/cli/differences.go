package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/config"
	"walrelay/postgres/setup"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/relay/admission"
	"walrelay/sink"
	"walrelay/sink/clusterid"
	"walrelay/sink/kafkameta"
)

// adviceTimeout limits the wait for Kafka if the answer serves only a message.
const adviceTimeout = 3 * time.Second

// recordVariables decide, with table.TopicVariables and the service, which rows a command reads and where it expects their records.
var recordVariables = []string{
	"KAFKA_BROKERS", "KAFKA_PARTITIONER", "OUTBOX_PENDING", "OUTBOX_COLUMN_PUBLISHED_AT", "OUTBOX_COLUMN_AGGREGATE_ID", "OUTBOX_COLUMN_PARTITION_KEY",
	"ROUTER_FORMAT", "ROUTER_KEY_CONVERTER", "ROUTER_SCHEMA_REGISTRY_URL",
}

// WarnOfOtherSettings compares a command's settings with those of the last leader, and returns the warning that it has
// written, or "". It ignores a variable that the command does not need, unless the operator has set it.
//
// It fails only if the database does not respond, for which the command would wait again. The command reports other errors itself.
func WarnOfOtherSettings(ctx context.Context, stderr io.Writer, cfg config.Config, advice string, unneeded ...string) (string, error) {
	outbox, _, err := setup.Routed(cfg.Setup().ForReading())
	if err != nil {
		return "", nil
	}

	var leaders []state.Record
	var info table.Info
	err = outbox.WithConn(ctx, func(conn *pgx.Conn, described table.Info) (err error) {
		info = described
		leaders, err = state.SettingsOf(outbox).ReadRecords(ctx, conn, info)
		return err
	})
	if pgconn.Timeout(err) || errors.Is(err, context.DeadlineExceeded) {
		return "", err
	}

	var cluster string
	if slices.ContainsFunc(leaders, func(s state.Record) bool { return s.Routing.Cluster != "" }) {
		cluster = clusterid.Of(FetchMetadata(ctx, cfg.Kafka))
	}

	isUnneeded := func(name string) bool { return slices.Contains(unneeded, name) && os.Getenv(name) == "" }
	for _, last := range leaders {
		differences := admission.Candidate{Outbox: outbox, Info: info, Cluster: cluster}.Compare(last.Settings)
		differences = slices.DeleteFunc(differences, func(d admission.Difference) bool {
			if d.Variable == admission.ServiceVariable {
				return last.Naming.Service == "" || outbox.Service == "" || isUnneeded(d.Variable)
			}
			return isUnneeded(d.Variable) || (!slices.Contains(table.TopicVariables(), d.Variable) && !slices.Contains(recordVariables, d.Variable))
		})
		if len(differences) > 0 {
			warning := printer.Escape(fmt.Sprintf("this command has other settings than the last relay of table %s: %s. %s", outbox.Table, differences, advice))
			fmt.Fprintln(stderr, "warning:", warning)
			return warning, nil
		}
	}
	return "", nil
}

// FetchMetadata describes the cluster and some topics, without creating them. It returns nil unless Kafka responds promptly.
func FetchMetadata(ctx context.Context, kafka sink.Config, topics ...string) *kmsg.MetadataResponse {
	if len(kafka.Brokers) == 0 { // the client would try localhost
		return nil
	}

	client, err := KafkaClient(kafka, slog.New(slog.DiscardHandler), kgo.RequestRetries(len(kafka.Brokers)))
	if err != nil {
		return nil
	}
	defer client.Close()

	ctx, done := context.WithTimeout(ctx, adviceTimeout)
	defer done()
	resp, _ := kafkameta.Request(topics...).RequestWith(ctx, client) // nil after an error
	return resp
}
