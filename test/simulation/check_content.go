package simulation

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/pgfake"
)

// checkContent compares a record with what the settings of its relay make of the row.
func (w *world) checkContent(r *kgo.Record, e *expected, a *attempt) {
	routing := a.process.routing
	row := &e.row
	wrong := func(format string, args ...any) {
		w.violateAt(0, Faithful, "event %s from relay %d %s", row.EventID, a.process.n, fmt.Sprintf(format, args...))
	}
	if got, want := destinationOf(r), routing.destination(row); got != want {
		wrong("has topic, key and partition %v, want %v", got, want)
	}
	if !routing.allows(r.Topic) {
		wrong("is on topic %s, which is not allowed", r.Topic)
	}

	from, to := a.read, a.produced
	if routing.settings["ROUTER_TIMESTAMP"] == "created_at" {
		from, to = row.CreatedAt, row.CreatedAt
	}
	if at := r.Timestamp.UnixMilli(); at < from.UnixMilli() || at > to.UnixMilli() {
		wrong("has timestamp %v, want %v to %v", r.Timestamp.UTC(), from.UTC(), to.UTC())
	}

	value := r.Value
	headers := r.Headers[:len(r.Headers)-1] // without attemptHeader
	if routing.format == structured {
		var err error
		value, err = unwrap(value, routing.attributes(row))
		if err != nil {
			wrong("is not the right CloudEvent: %v", err)
			return
		}
	}
	if want := document(row, routing.payload); !bytes.Equal(value, want) {
		wrong("has a value of %d bytes, %.80q; want %d bytes, %.80q", len(value), value, len(want), want)
	}

	want := routing.recordHeaders(row, a.streamed)
	if !slices.EqualFunc(headers, want, func(h kgo.RecordHeader, p property) bool { return h.Key == p.name && p.matches(h.Value) }) {
		wrong("has headers %s, want %v", headers, want)
	}
}

func destinationOf(r *kgo.Record) destination {
	return destination{topic: r.Topic, key: string(r.Key), partition: r.Partition}
}

// property is an expected header or CloudEvents attribute.
type property struct {
	name, text string
	at         time.Time // if set, the value is this time in RFC 3339 format
	null       bool
	opaque     bool // any value will do
}

func (p property) String() string { return p.name + "=" + p.text }

func (p property) matches(value []byte) bool {
	switch {
	case p.opaque:
		return len(value) > 0
	case p.null:
		return value == nil
	case !p.at.IsZero():
		var at time.Time
		return at.UnmarshalText(value) == nil && at.Sub(p.at).Abs() < time.Microsecond
	}
	return string(value) == p.text
}

// recordHeaders returns the headers that docs/events/formats.md specifies.
func (r *routing) recordHeaders(row *pgfake.Row, streamed bool) []property {
	id := row.EventID.String()
	var writer []property
	if object := document(row, r.headers); object != nil {
		writer = []property{{name: writerHeader, text: string(jsonField(object, writerHeader))}}
	}

	switch r.format {
	case debezium:
		return r.appendConfigured([]property{{name: "id", text: id}}, row)
	case structured:
		return append(writer, property{name: "content-type", text: "application/cloudevents+json; charset=UTF-8"})
	case cloudEvents:
		for _, p := range r.attributes(row) {
			p.name = "ce_" + p.name
			if p.name == "ce_datacontenttype" {
				p.name = "content-type"
			}
			writer = append(writer, p)
		}
		return writer
	}

	all := append(make([]property, 0, 9),
		property{name: "event_id", text: id},
		property{name: "event_type", text: r.text(row, r.eventType)},
		property{name: "aggregate_type", text: r.text(row, r.aggregateType)},
		property{name: "aggregate_id", text: r.text(row, r.aggregateID)},
		property{name: "created_at", at: row.CreatedAt})
	if streamed {
		all = append(all, property{name: "position", opaque: true})
	}
	return append(r.appendConfigured(all, row), writer...)
}

// appendConfigured appends the entries of ROUTER_HEADERS.
func (r *routing) appendConfigured(all []property, row *pgfake.Row) []property {
	for entry := range strings.FieldsFuncSeq(r.settings["ROUTER_HEADERS"], func(c rune) bool { return c == ',' }) {
		name, template, named := strings.Cut(entry, "=")
		if !named {
			template = "{" + name + "}"
		}
		text, ok := render(template, func(column string) (string, bool) { return r.value(row, column) })
		if ok || r.format == debezium {
			all = append(all, property{name: name, text: text, null: !ok})
		}
	}
	return all
}

// attributes returns the CloudEvents attributes of a row.
func (r *routing) attributes(row *pgfake.Row) []property {
	all := r.appendConfigured([]property{
		{name: "specversion", text: "1.0"},
		{name: "id", text: row.EventID.String()},
		{name: "source", text: cmp.Or(r.settings["ROUTER_SOURCE"], "/"+r.service)},
		{name: "type", text: r.text(row, r.eventType)},
		{name: "subject", text: r.text(row, r.aggregateID)},
		{name: "time", at: row.CreatedAt},
		{name: "partitionkey", text: r.key(row)},
	}, row)
	return append(all, property{name: "datacontenttype", text: "application/json"})
}

// unwrap checks the attributes of a structured CloudEvent and returns its data, which comes last.
func unwrap(event []byte, want []property) ([]byte, error) {
	head, data, found := bytes.Cut(event, []byte(`,"data":`))
	if !found || !bytes.HasSuffix(data, []byte("}")) {
		return nil, fmt.Errorf("%.80q has no data", event)
	}

	var got map[string]string
	if err := json.Unmarshal(append(slices.Clip(head), '}'), &got); err != nil {
		return nil, err
	}
	if len(got) != len(want) || slices.ContainsFunc(want, func(p property) bool { return !p.matches([]byte(got[p.name])) }) {
		return nil, fmt.Errorf("the attributes are %v, want %v", got, want)
	}
	return data[:len(data)-1], nil
}
