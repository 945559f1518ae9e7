package admission

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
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

// Compare returns a difference if KAFKA_PARTITIONER is unset, and exactly one other partitioner fits the latest records of a topic.
func (p Partitioner) Compare(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (state.Differences, error) {
	if slices.Contains(o.Choices.Explicit, partitionerVariable) || slices.Contains(o.Choices.Explicit, "ROUTER_PARTITION") {
		return nil, nil
	}

	topics, marked, err := p.sampleTopics(ctx, conn, o, info)
	if err != nil && (postgres.IsLockTimeout(err) || !postgres.IsRefused(conn, err)) {
		return nil, fmt.Errorf("read the newest rows of %s: %w", o.Table, err)
	}
	if len(topics) == 0 || p.Pooled && !marked {
		return nil, nil
	}

	limited, done := context.WithTimeout(ctx, partitionerLimit)
	defer done()

	topic, fitting, err := keysample.FindOther(limited, p.Kafka, p.KafkaOpts, topics)
	switch {
	case err != nil && (ctx.Err() != nil || marked && o.AfterPublish != checkpoint.Keep): // with keep, events are lost until a slot exists
		return nil, fmt.Errorf("compare the partitioner with the existing records (set KAFKA_PARTITIONER to skip that): %w", err)
	case err != nil:
		p.Log.Info("the partitioner was not compared with the existing records", "error", err)
		return nil, nil
	case topic == "":
		return nil, nil
	}

	return state.Differences{{
		Variable: partitionerVariable,
		Text:     fmt.Sprintf("KAFKA_PARTITIONER is unset, but only %s fits the records in topic %s, so keys would move to other partitions", fitting, topic),
		Fix:      "set KAFKA_PARTITIONER=" + string(fitting),
	}}, nil
}

// sampleTopics returns the topics of the newest rows, and those that the settings name. marked is whether one of those rows is not pending.
func (p Partitioner) sampleTopics(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (topics []string, marked bool, err error) {
	add := func(topic string) {
		if topic != "" && p.Routes.Allows(topic) && !slices.Contains(topics, topic) {
			topics = append(topics, topic)
		}
	}

	add(p.Routes.Known(new(outbox.Event)))
	for _, topic := range o.Routing.MappedTopics() {
		add(topic)
	}

	rows, err := decoder.NewRows(o.Table, o.Columns, info.Columns, info.Model.DecoderOptions)
	if err != nil {
		return nil, false, nil // the session reports it
	}

	list := []string{"(" + info.Model.PendingSQL("l") + ") IS TRUE"}
	for _, c := range rows.Columns() {
		// A compressed value can be far larger than its stored size.
		const ifSmall = "CASE WHEN pg_column_size(l.%[1]s) <= %[2]d AND pg_column_compression(l.%[1]s) IS NULL THEN l.%[1]s END"
		list = append(list, fmt.Sprintf(ifSmall, postgres.Ident(c.Name), sampledBytes))
	}

	sql := "/* walrelay:first-topics */ " + o.RecentRowsSQL(info, strings.Join(list, ", "), sampledRows, sampledPages)
	_, err = postgres.Collect(postgres.Once(ctx, conn, sql), func(row pgx.CollectableRow) (struct{}, error) {
		values := row.RawValues()
		marked = marked || string(values[0]) == "f"
		if ev, _ := rows.Row(values[1:], false); ev != nil { // after an error, ev has the other columns
			add(p.Routes.Known(ev))
		}
		return struct{}{}, nil
	})
	return topics, marked, err
}
