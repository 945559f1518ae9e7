package doctor

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/outbox/identity"
	"walrelay/postgres"
	"walrelay/router"
)

// routes are the topics that rows of the table go to.
type routes struct {
	topics []string
	guess  bool // no row was routable, so topics holds an example
	binary bool // the payload column is bytea, so values may already carry a schema id

	schemas []schemaUse
}

// route reads the sample of rows. It determines their topics, and warns of mistakes in them.
func (d *database) route(ctx context.Context) routes {
	const check = "topics"
	cfg := d.cfg.Router

	// These settings do not affect the topic, which is all that is needed here.
	cfg.Headers = ""
	cfg.Partition = ""
	cfg.Timestamp = ""
	cfg.Envelope = ""

	r, err := router.New(cfg, d.server.Database)
	if err != nil {
		d.fail(check, err.Error())
		return routes{}
	}

	payload, _ := decoder.Locate(d.server.Columns, d.outbox.Columns.Payload)
	found := routes{binary: payload >= 0 && d.server.Columns[payload].TypeOID == pgtype.ByteaOID}
	unroutable := refusals{database: d, check: check}
	unpublishable := refusals{database: d, check: "rows"}
	var rec router.Record
	sample := advice.Sample{Outbox: &d.outbox, Server: d.server, Router: d.router, Format: identity.Format(cfg.Format), TopicColumns: r.Columns()}
	warnings, err := sample.Check(ctx, d.conn, func(row *advice.Row) {
		if row.Record != nil {
			d.rows = append(d.rows, d.describeRow(row))
		}

		if err := r.Route(d.withoutContent(row.Event, sample.TopicColumns), &rec); err != nil {
			unroutable.report(err)
			return
		}
		if d.predictsFailure(row) {
			unpublishable.report(row.Err)
		}

		if use := (schemaUse{rec.Topic, string(d.cfg.Kafka.Schemas.AppendRecordName(nil, &rec))}); !slices.Contains(found.schemas, use) {
			found.schemas = append(found.schemas, use)
		}

		if !slices.Contains(found.topics, rec.Topic) {
			found.topics = append(found.topics, rec.Topic)
		}
	})

	for _, w := range warnings {
		fix := []Step{do("%s", w.Fix)}
		if w.SQL != "" {
			fix = append(fix, sql("%s", w.SQL))
		}
		d.warn(w.Check, w.Text, fix...)
	}

	switch {
	case postgres.IsPermissionDenied(err):
		d.skip(check, "not checked: the role lacks SELECT on the table")
	case postgres.IsTimeout(err):
		d.skip(check, "not checked: reading rows timed out, or the table is locked")
	case err != nil:
		d.warn(check, "rows cannot be read: "+err.Error())
	case len(found.topics) > 0:
		slices.Sort(found.topics)
		d.ok(check, "rows are routed to %s", printer.List(found.topics, maxListed))
		return found
	}

	return guess(r)
}

// guess returns the topic of an example event, if the relay could publish to it.
func guess(r *router.Router) routes {
	topic := r.Known(&outbox.Event{AggregateType: []byte("Order"), EventType: []byte("OrderCreated")})
	if topic == "" || !r.Allows(topic) {
		return routes{}
	}
	return routes{topics: []string{topic}, guess: true}
}

// withoutContent returns ev for a router that requests these columns. Invalid headers would hide the row's topic.
func (d *database) withoutContent(ev *outbox.Event, columns []string) *outbox.Event {
	bare := *ev
	bare.Payload = nil
	bare.Headers = nil

	bare.Columns = make([]outbox.Value, len(columns))
	for i, name := range columns {
		if at := slices.Index(d.outbox.ExtraColumns, name); at >= 0 && at < len(ev.Columns) {
			bare.Columns[i] = ev.Columns[at]
		}
	}
	return &bare
}
