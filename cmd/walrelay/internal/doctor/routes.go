package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/internal/postgres"
	"walrelay/outbox"
	"walrelay/router"
)

// routes are the topics that rows of the table go to.
type routes struct {
	topics []string
	guess  bool // no row was routable, so topics holds an example
	binary bool // the payload column is bytea, so values may already carry a schema id

	schemas []schemaUse
}

// sampledRows is how many of the oldest pending rows, and of the newest rows, are routed.
const sampledRows = 1000

// route determines the topics of a sample of rows and warns about rows that cannot be routed.
func (d *database) route(ctx context.Context) routes {
	const check = "topics"
	cfg := d.cfg.Router
	// These settings do not affect the topic, which is all that is needed here.
	cfg.Headers, cfg.Partition, cfg.Timestamp, cfg.Envelope = "", "", "", ""
	r, err := router.New(cfg, d.server.Database)
	if err != nil {
		d.fail(check, err.Error())
		return routes{}
	}
	events, err := d.sampleEvents(ctx, r.Columns())
	switch {
	case postgres.IsPermissionDenied(err):
		d.skip(check, "not checked: the role lacks SELECT on the table")
		return guess(r)
	case postgres.IsTimeout(err):
		d.skip(check, "not checked: reading rows timed out, or the table is locked")
		return guess(r)
	case err != nil:
		d.warn(check, "rows cannot be read: "+err.Error())
		return guess(r)
	case len(events) == 0:
		return guess(r)
	}
	payload, _ := decoder.Locate(d.server.Columns, d.outbox.Columns.Payload)
	found := routes{binary: payload >= 0 && d.server.Columns[payload].TypeOID == pgtype.ByteaOID}
	refused := 0
	for i := range events {
		var rec router.Record
		if err := r.Route(&events[i], &rec); err != nil {
			if unroutable, ok := errors.AsType[*router.Unroutable](err); ok && refused < 5 {
				d.warn(check, "rows would be dead-lettered: "+unroutable.Reason)
			}
			refused++
			continue
		}
		if use := (schemaUse{rec.Topic, string(d.cfg.Kafka.Schemas.AppendRecordName(nil, &rec))}); !slices.Contains(found.schemas, use) {
			found.schemas = append(found.schemas, use)
		}
		if !slices.Contains(found.topics, rec.Topic) {
			found.topics = append(found.topics, rec.Topic)
		}
	}
	slices.Sort(found.topics)
	if len(found.topics) == 0 {
		return guess(r)
	}
	d.ok(check, "rows are routed to %s", shortList(found.topics))
	return found
}

// guess returns the topic of an example event.
func guess(r *router.Router) routes {
	topic := r.Known(&outbox.Event{AggregateType: []byte("Order"), EventType: []byte("OrderCreated")})
	if topic == "" {
		return routes{}
	}
	return routes{topics: []string{topic}, guess: true}
}

// sampleEvents returns one event for each distinct combination of routing values in the sample.
// extra lists the additional columns that the router uses.
func (d *database) sampleEvents(ctx context.Context, extra []string) (all []outbox.Event, err error) {
	names := d.outbox.Columns
	more := make([]string, len(extra))
	for i, name := range extra {
		more[i] = d.value(name)
	}
	id, table := ident(names.ID), d.outbox.Table.SQL()
	query := fmt.Sprintf(`/* walrelay:kinds */ SELECT DISTINCT topic, aggregate, event, further FROM (
  (SELECT %[1]s AS topic, %[2]s AS aggregate, %[3]s AS event, ARRAY[%[8]s]::text[] AS further FROM %[4]s WHERE %[6]s ORDER BY %[5]s LIMIT %[7]d) UNION ALL
  (SELECT %[1]s, %[2]s, %[3]s, ARRAY[%[8]s]::text[] FROM %[4]s ORDER BY %[5]s DESC LIMIT %[7]d)) r LIMIT %[7]d`,
		d.value(names.Topic), d.value(names.AggregateType), d.value(names.EventType), table, id, d.outbox.BacklogSQL(d.server), sampledRows, strings.Join(more, ", "))
	err = postgres.WithShortTimeout(ctx, d.conn, func(tx pgx.Tx) error {
		rows, err := tx.Query(ctx, query)
		if err != nil {
			return err
		}
		var topic, aggregate, event *string
		var values []*string
		_, err = pgx.ForEachRow(rows, []any{&topic, &aggregate, &event, &values}, func() error {
			ev := outbox.Event{Topic: bytesOf(topic), AggregateType: bytesOf(aggregate), EventType: bytesOf(event)}
			for _, value := range values {
				ev.Columns = append(ev.Columns, outbox.Value{Text: bytesOf(value)})
			}
			all = append(all, ev)
			return nil
		})
		return err
	})
	return all, err
}

// value returns the SQL expression for a mapped column or JSON path.
func (d *database) value(name string) string {
	at, path := decoder.Locate(d.server.Columns, name)
	if at < 0 {
		return "NULL"
	}
	column := ident(d.server.Columns[at].Name)
	if path == nil {
		return column + "::text"
	}
	fields := make([]string, len(path))
	for i, field := range path {
		fields[i] = postgres.Literal(field)
	}
	return fmt.Sprintf("(%s::text::jsonb #>> ARRAY[%s])", column, strings.Join(fields, ", "))
}

func bytesOf(text *string) []byte {
	if text == nil {
		return nil
	}
	return append([]byte{}, *text...)
}

// shortList joins the first few names and counts the rest.
func shortList(names []string) string {
	const most = 4
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
