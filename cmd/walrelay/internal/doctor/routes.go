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
	"walrelay/internal/conn/postgres"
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
	payload, _ := decoder.Locate(d.server.Columns, d.outbox.Columns.Payload)
	found := routes{binary: payload >= 0 && d.server.Columns[payload].TypeOID == pgtype.ByteaOID}
	var refusals []string
	var rec router.Record
	err = d.sampleEvents(ctx, r.Columns(), func(ev *outbox.Event) {
		if err := r.Route(ev, &rec); err != nil {
			unroutable, ok := errors.AsType[*router.Unroutable](err)
			if ok && len(refusals) < 5 && !slices.Contains(refusals, unroutable.Reason) {
				refusals = append(refusals, unroutable.Reason)
				d.warn(check, "rows would be dead-lettered: "+unroutable.Reason)
			}
			return
		}
		if use := (schemaUse{rec.Topic, string(d.cfg.Kafka.Schemas.AppendRecordName(nil, &rec))}); !slices.Contains(found.schemas, use) {
			found.schemas = append(found.schemas, use)
		}
		if !slices.Contains(found.topics, rec.Topic) {
			found.topics = append(found.topics, rec.Topic)
		}
	})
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

// sampleEvents decodes the sample as the relay does, and passes each event to visit. It reads only
// the columns that can form a topic; extra lists those that the router requests.
func (d *database) sampleEvents(ctx context.Context, extra []string, visit func(*outbox.Event)) error {
	names := d.outbox.Columns
	more := decoder.More{Definitions: d.server.Model.DecoderOptions.Definitions}
	for _, name := range extra {
		if at, _ := decoder.Locate(d.server.Columns, name); at < 0 {
			name = decoder.None
		}
		more.Columns = append(more.Columns, name)
	}
	names.Headers = decoder.None // invalid headers would hide the row's topic
	rows, err := decoder.NewRows(d.outbox.Table, names, d.server.Columns, more)
	if err != nil {
		return nil // the check of the table reports it
	}
	list := slices.Repeat([]string{"NULL::text"}, len(rows.Columns()))
	for _, name := range append([]string{names.Topic, names.AggregateType, names.EventType}, extra...) {
		if at, _ := decoder.Locate(rows.Columns(), name); at >= 0 {
			list[at] = ident(rows.Columns()[at].Name)
		}
	}
	query := fmt.Sprintf(`/* walrelay:kinds */ (SELECT %[1]s FROM %[2]s WHERE %[4]s ORDER BY %[3]s LIMIT %[5]d)
  UNION ALL (SELECT %[1]s FROM %[2]s ORDER BY %[3]s DESC LIMIT %[5]d)`,
		strings.Join(list, ", "), d.outbox.Table.SQL(), ident(names.ID), d.outbox.BacklogSQL(d.server), sampledRows)
	return postgres.WithShortTimeout(ctx, d.conn, func(tx pgx.Tx) error {
		result := tx.Conn().PgConn().ExecParams(ctx, query, nil, nil, nil, nil)
		for result.NextRow() {
			ev, _ := rows.Row(result.Values(), false) // fails for the omitted ids, and decodes the rest
			visit(ev)
		}
		_, err := result.Close()
		return err
	})
}

// shortList joins the first few names and counts the rest.
func shortList(names []string) string {
	const most = 4
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
