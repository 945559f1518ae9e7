package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/cmd/walrelay/internal/advice"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/decoder"
	"walrelay/internal/commalist"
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
	d.sampled = time.Now()
	warnings, err := sample.Check(ctx, d.conn, func(row *advice.Row) {
		if row.Record != nil {
			d.rows = append(d.rows, d.describeRow(row))
		}

		if err := r.Route(d.withoutContent(row.Event, sample.TopicColumns), &rec); err != nil {
			unroutable.report(row, err)
			return
		}
		unpublishable.report(row, row.Err)

		if use := (schemaUse{rec.Topic, string(d.cfg.Kafka.Schemas.AppendRecordName(nil, &rec))}); !slices.Contains(found.schemas, use) {
			found.schemas = append(found.schemas, use)
		}

		if !slices.Contains(found.topics, rec.Topic) {
			found.topics = append(found.topics, rec.Topic)
		}
	})

	d.orderChecklist(ctx, warnings)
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
		d.ok(check, "rows are routed to %s", commalist.Join(found.topics, maxListed))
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

// checkTopicColumns fails if the settings can give no row a topic, which a sample cannot show for an empty table.
// It reports whether rows can be routed.
func (d *database) checkTopicColumns() bool {
	c := d.outbox.Columns
	topicColumn, _ := decoder.Locate(d.server.Columns, c.Topic)
	unmapped := unmappedTopicInput(d.cfg.Router, c, topicColumn >= 0)
	if unmapped == "" {
		return true
	}

	topic := "{service}.events"
	switch {
	case c.AggregateType != decoder.None:
		topic = "{service}.{aggregate}"
	case c.EventType != decoder.None:
		topic = "{service}.{event}"
	}

	setting := "ROUTER_TOPIC"
	fix := []Step{set("ROUTER_TOPIC=%s", topic)}
	if d.cfg.Router.TopicRegex != "" {
		setting = "ROUTER_TOPIC_REGEX"
		fix = append(fix, do("and unset ROUTER_TOPIC_REGEX; if a relay has run with it, then run walrelay accept"))
	}

	d.fail("topics", fmt.Sprintf(`no row can be published: %s needs the column of %s, which is "-"`, setting, unmapped),
		append(fix, do("or set %s to a column", unmapped))...)
	return false
}

// unmappedTopicInput returns the variable of an unmapped column without which no row has a topic, or "".
func unmappedTopicInput(cfg router.Config, c outbox.Columns, hasTopicColumn bool) string {
	rowsChoose := hasTopicColumn && identity.Format(cfg.Format) != identity.Debezium
	if rowsChoose || cfg.TopicMap != "" {
		return ""
	}

	r, err := router.New(router.Config{Service: "x", Topic: cfg.Topic, TopicRegex: cfg.TopicRegex, Format: cfg.Format}, "")
	if err != nil {
		return "" // the check of the settings reports it
	}

	value := []byte("x")
	hasTopic := func(aggregateType, eventType []byte) bool {
		ev := outbox.Event{AggregateType: aggregateType, EventType: eventType}
		for range r.Columns() {
			ev.Columns = append(ev.Columns, outbox.Value{Text: value})
		}
		return r.Known(&ev) != ""
	}

	switch {
	case c.AggregateType == decoder.None && !hasTopic(nil, value):
		return "OUTBOX_COLUMN_AGGREGATE_TYPE"
	case cfg.TopicRegex != "": // an aggregate type that does not match is the topic
		return ""
	case c.EventType == decoder.None && !hasTopic(value, nil):
		return "OUTBOX_COLUMN_EVENT_TYPE"
	}
	return ""
}

// maxRefusals limits the warnings of one check, because each row can have a reason of its own.
const maxRefusals = 5

// refusals warns of the reasons why sampled rows cannot be published, once for each.
type refusals struct {
	database *database
	check    string
	reasons  []string
}

// report takes the error of the decoder or the router, if there is one. A published row counts too, because it shows what
// the application writes, and no row is pending before a cutover or a change of settings.
func (r *refusals) report(row *advice.Row, err error) {
	var reason string
	var fix []Step
	if unroutable, ok := errors.AsType[*router.Unroutable](err); ok {
		reason = unroutable.Reason
	} else if undecodable, ok := errors.AsType[*decoder.RowError](err); ok {
		reason = fmt.Sprintf("column %q %v", undecodable.Column, undecodable.Err)
		fix = []Step{r.database.undecodableFix(undecodable.Column)}
	}

	if reason == "" || len(r.reasons) == maxRefusals || slices.Contains(r.reasons, reason) {
		return
	}

	r.reasons = append(r.reasons, reason)
	if !row.Pending {
		reason += fmt.Sprintf(" (as in row %s, which is no longer pending)", printer.Word(row.ID))
	}
	r.database.warn(r.check, r.database.rejectionEffect()+": "+reason, fix...)
}

// rejectionEffect says what the relay does with rows that it cannot publish.
func (c *checker) rejectionEffect() string {
	if c.cfg.Relay.UsesDeadLetters() {
		return "rows would be dead-lettered"
	}
	return "rows would halt the relay"
}

// undecodableFix names the settings that map a column, or one of its JSON fields.
func (d *database) undecodableFix(column string) Step {
	c := d.outbox.Columns
	failed, _ := decoder.Locate(d.server.Columns, column)
	var variables []string
	for _, s := range []struct{ suffix, value string }{
		{"ID", c.ID}, {"EVENT_ID", c.EventID}, {"AGGREGATE_TYPE", c.AggregateType}, {"AGGREGATE_ID", c.AggregateID}, {"EVENT_TYPE", c.EventType},
		{"PAYLOAD", c.Payload}, {"HEADERS", c.Headers}, {"TOPIC", c.Topic}, {"PARTITION_KEY", c.PartitionKey}, {"CREATED_AT", c.CreatedAt},
	} {
		if at, _ := decoder.Locate(d.server.Columns, s.value); at >= 0 && at == failed {
			variables = append(variables, "OUTBOX_COLUMN_"+s.suffix)
		}
	}

	const correct = "correct the rows and the application that writes them"
	switch {
	case len(variables) == 0:
		return do("%s, or change the ROUTER_* setting that uses the column", correct)
	case slices.Contains(variables, "OUTBOX_COLUMN_ID"), slices.Contains(variables, "OUTBOX_COLUMN_PAYLOAD"): // neither can be -
		return do("%s, or change %s", correct, strings.Join(variables, " or "))
	}
	return do("%s; or set %s to another column, or to - if events have no such value", correct, strings.Join(variables, " and "))
}
