package admission

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
	"walrelay/router"
	"walrelay/sink"
	"walrelay/sink/keysample"
)

const (
	partitionerVariable = "KAFKA_PARTITIONER"

	sampledRows      = 100
	sampledPages     = 20
	sampledBytes     = 8 << 10         // of a stored value; a larger one is no part of a topic's name
	partitionerLimit = 8 * time.Second // within leader.IdleTimeout
)

// Partitioner finds out whether the relay would move the keys that another producer has published.
type Partitioner struct {
	Routes    *router.Router
	Kafka     sink.Config
	KafkaOpts []kgo.Opt
	Pooled    bool // the table is one of very many, so only rows that another producer has marked justify a Kafka client
	Log       *slog.Logger
}

// KafkaError is the failure of a check that Kafka has not answered.
type KafkaError struct{ error }

func (e KafkaError) Unwrap() error { return e.error }

// Compare returns a difference if KAFKA_PARTITIONER is unset, and exactly one other partitioner fits the latest records of a topic.
// If the table has published rows, it returns a KafkaError while no broker answers, because nothing could be published either.
func (p Partitioner) Compare(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (Differences, error) {
	if slices.Contains(o.Choices.Explicit, partitionerVariable) || slices.Contains(o.Choices.Explicit, "ROUTER_PARTITION") {
		return nil, nil
	}

	topics, marked, err := p.sampleTopics(ctx, conn, o, info)
	if err != nil {
		return nil, err
	}
	if len(topics) == 0 || p.Pooled && !marked {
		return nil, nil
	}

	limited, done := context.WithTimeout(ctx, partitionerLimit)
	defer done()

	topic, fitting, err := keysample.FindOther(limited, p.Kafka, p.KafkaOpts, topics)
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case err != nil && marked && !errors.Is(err, keysample.ErrUnread):
		return nil, KafkaError{fmt.Errorf("compare the partitioner with the existing records (set KAFKA_PARTITIONER to skip that): %w", err)}
	case err != nil:
		p.Log.Info("the partitioner was not compared with the existing records", "error", err)
		return nil, nil
	case topic == "":
		return nil, nil
	}

	return Differences{{
		Variable: partitionerVariable,
		Text:     fmt.Sprintf("KAFKA_PARTITIONER is unset, but only %s fits the records in topic %s, so keys would move to other partitions", fitting, topic),
		Fix:      "set KAFKA_PARTITIONER=" + string(fitting),
	}}, nil
}

// sampleTopics returns the topics of the newest rows, and those that the settings name. marked is whether one of those rows is not pending.
func (p Partitioner) sampleTopics(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (topics []string, marked bool, err error) {
	topics = p.addTopic(topics, p.Routes.Known(new(outbox.Event)))
	for _, topic := range o.Choices.MappedTopics() {
		topics = p.addTopic(topics, topic)
	}

	newest := func(list string) string { return o.RecentRowsSQL(info, list, sampledRows, sampledPages) }
	err = sampleRows(ctx, conn, o, info, "("+info.Model.PendingSQL("l")+") IS NOT TRUE", newest, func(ev *outbox.Event, isMarked bool) {
		marked = marked || isMarked
		if ev != nil {
			topics = p.addTopic(topics, p.Routes.Known(ev))
		}
	})
	return topics, marked, err
}

func (p Partitioner) addTopic(topics []string, topic string) []string {
	if topic == "" || !p.Routes.Allows(topic) || slices.Contains(topics, topic) {
		return topics
	}
	return append(topics, topic)
}

// sampleRows visits the rows of a query, without their large values. query gets a select list over the alias l, whose
// column "marked" is markedSQL. The event is nil if the row cannot be decoded.
func sampleRows(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info, markedSQL string, query func(list string) string,
	visit func(ev *outbox.Event, marked bool)) error {
	rows, err := decoder.NewRows(o.Table, o.Columns, info.Columns, info.Model.DecoderOptions)
	if err != nil {
		return nil // the session reports it
	}

	list := []string{"(" + markedSQL + ") IS TRUE AS marked"}
	for _, c := range rows.Columns() {
		// A compressed value can be far larger than its stored size.
		const ifSmall = "CASE WHEN pg_column_size(l.%[1]s) <= %[2]d AND pg_column_compression(l.%[1]s) IS NULL THEN l.%[1]s END"
		list = append(list, fmt.Sprintf(ifSmall, postgres.Ident(c.Name), sampledBytes))
	}

	_, err = postgres.Collect(postgres.Once(ctx, conn, "/* walrelay:first-topics */ "+query(strings.Join(list, ", "))),
		func(row pgx.CollectableRow) (struct{}, error) {
			values := row.RawValues()
			ev, _ := rows.Row(values[1:], false) // after an error, ev has the other columns
			visit(ev, string(values[0]) == "t")
			return struct{}{}, nil
		})
	if err != nil && (postgres.IsLockTimeout(err) || !postgres.IsRefused(conn, err)) {
		return fmt.Errorf("read the newest rows of %s: %w", o.Table, err)
	}
	return nil
}
