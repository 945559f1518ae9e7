package router

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
	"walrelay/outbox/identity"
)

// debezium reproduces the records of Debezium's outbox event router. Like Debezium, it ignores the
// columns topic, partition_key and headers.
type debezium struct {
	key, value, header converter
	envelope           []field // fields next to the payload; if empty, the value is the bare payload
	expand, tombstones bool
	expander           expander
	trace              int    // 1-based index of traceColumn in Event.Columns
	namespace          string // prefix of the envelope's schema name, with its dot
	renames            []rename
	modes              typeModes
	legacy             bool // ignore column definitions
	declared           declarations
}

// traceColumn holds the trace context that Debezium's Quarkus extension writes.
const traceColumn = "tracingspancontext"

var errBytesEnvelope = errors.New("ROUTER_ENVELOPE puts the payload into an object, which ROUTER_VALUE_CONVERTER=bytes cannot encode: use json")

func parseDebezium(c *Config, cols *columns) (*debezium, []error) {
	d := &debezium{tombstones: c.TombstoneOnEmpty, legacy: c.LegacyEncoding}
	if c.EnvelopeNamespace != "" {
		d.namespace = c.EnvelopeNamespace + "."
	}

	var errs, more []error
	d.modes, errs = parseTypeModes(c)
	d.renames, more = parseRenames(c.TopicRename)
	errs = append(errs, more...)
	for _, p := range []struct {
		to      *converter
		setting string
		written string
		allowed []string
	}{
		{&d.key, "ROUTER_KEY_CONVERTER", c.KeyConverter, []string{"string", "json", "json-schema-auto", "json-schema", "json-schema-not-null", "bytes"}},
		{&d.value, "ROUTER_VALUE_CONVERTER", c.ValueConverter, []string{"string", "json", "json-schema-auto", "json-schema", "json-schema-not-null", "bytes"}},
		{&d.header, "ROUTER_HEADER_CONVERTER", c.HeaderConverter, []string{"simple", "string", "json", "json-schema-auto", "json-schema"}},
	} {
		var err error
		*p.to, err = parseConverter(p.setting, p.written, p.allowed...)
		if err != nil {
			errs = append(errs, err)
		}
	}

	switch c.ExpandJSON {
	case "", "false":
	case "true", "nulls":
		d.expand = true
		d.expander.nulls = c.ExpandJSON == "nulls"
	default:
		errs = append(errs, fmt.Errorf("ROUTER_EXPAND_JSON: %s is unknown: use true, false or nulls", clip(c.ExpandJSON)))
	}

	d.envelope, more = parseFields(c.Envelope, "ROUTER_ENVELOPE", cols)
	errs = append(errs, more...)
	if len(d.envelope) > 0 && d.value == bytesConverter {
		errs = append(errs, errBytesEnvelope)
	}

	d.trace = 1 + cols.addOptional(traceColumn, "ROUTER_FORMAT=debezium")
	cols.addOptional(outbox.WithDefinitions, "ROUTER_FORMAT=debezium")
	return d, errs
}

// rejectDebeziumSettings returns an error for each Debezium-only setting that is set.
func (c *Config) rejectDebeziumSettings() []error {
	var errs []error
	for _, s := range []struct {
		setting string
		set     bool
	}{
		{"ROUTER_KEY_CONVERTER", c.KeyConverter != ""}, {"ROUTER_VALUE_CONVERTER", c.ValueConverter != ""}, {"ROUTER_HEADER_CONVERTER", c.HeaderConverter != ""},
		{"ROUTER_ENVELOPE", c.Envelope != ""}, {"ROUTER_EXPAND_JSON", c.ExpandJSON != "" && c.ExpandJSON != "false"},
		{"ROUTER_TOMBSTONE_ON_EMPTY", c.TombstoneOnEmpty},
		{"ROUTER_ENVELOPE_NAMESPACE", c.EnvelopeNamespace != ""}, {"ROUTER_TOPIC_RENAME", c.TopicRename != ""}, {"ROUTER_LEGACY_ENCODING", c.LegacyEncoding},
		{"ROUTER_BINARY_HANDLING", c.BinaryHandling != ""}, {"ROUTER_DECIMAL_HANDLING", c.DecimalHandling != ""}, {"ROUTER_TIME_PRECISION", c.TimePrecision != ""},
	} {
		if s.set {
			errs = append(errs, fmt.Errorf("%s requires ROUTER_FORMAT=debezium: remove it", s.setting))
		}
	}
	return errs
}

// prepare loads the column definitions of ev. If the aggregate type is NULL and its column has a
// default, it returns a copy of ev with that default.
func (d *debezium) prepare(ev *outbox.Event) *outbox.Event {
	if d == nil || d.legacy {
		return ev
	}

	d.declared.update(ev.Definitions)
	if ev.AggregateType != nil || d.declared.route == nil {
		return ev
	}

	defaulted := *ev
	defaulted.AggregateType = d.declared.route.fallback
	return &defaulted
}

// keyText returns the aggregate id, or the default of its column if it is NULL.
func (d *debezium) keyText(ev *outbox.Event) []byte {
	if ev.AggregateID != nil || d.legacy {
		return ev.AggregateID
	}

	d.declared.update(ev.Definitions)
	if d.declared.key == nil {
		return nil
	}
	return value{oid: d.declared.key.Type, modes: &d.modes, column: d.declared.key}.fallback()
}

// write sets the key, value and headers of rec.
func (d *debezium) write(rec *Record, ev *outbox.Event, headers []field) {
	rec.Key = rec.convert(d.key, d.typed(rec, value{text: ev.AggregateID}, d.declared.key))
	id := value{text: ev.IDText}
	if id.text == nil {
		start := len(rec.buf)
		rec.buf = ev.ID.Append(rec.buf)
		id = value{text: rec.since(start), oid: pgtype.UUIDOID}
	}

	rec.add(identity.DebeziumIDHeader, rec.convert(d.header, d.typed(rec, id, d.declared.id)))
	for i := range headers {
		rec.add(headers[i].name, rec.convert(d.header, d.fieldValue(rec, &headers[i], ev)))
	}

	if d.trace > 0 && d.trace <= len(ev.Columns) {
		rec.addTrace(ev.Columns[d.trace-1].Text)
	}

	payload := d.typed(rec, value{text: ev.Payload, oid: ev.PayloadType, raw: true}, d.declared.payload)
	if d.tombstones && payload.blank() {
		return
	}

	switch {
	case len(d.envelope) > 0:
		rec.Value = d.enveloped(rec, ev, payload)
	case d.expand && payload.text != nil && typeOf(payload.oid).kind == kindText:
		rec.Value = d.expanded(rec, payload)
	default:
		rec.Value = rec.convert(d.value, payload)
	}
}

// blank reports whether Debezium treats the payload as empty: NULL, or only white space and control
// characters.
func (v value) blank() bool {
	return v.text == nil || typeOf(v.oid).kind == kindText && len(bytes.TrimFunc(v.text, func(r rune) bool { return r <= ' ' })) == 0
}

// fieldValue evaluates a field. A single column keeps its type; any other template yields text.
func (d *debezium) fieldValue(rec *Record, f *field, ev *outbox.Event) value {
	if v, alone := f.column(ev); alone {
		var column *declared
		if at := f.parts[0].column - 1; at < len(d.declared.columns) {
			column = d.declared.columns[at]
		}
		return d.typed(rec, value{text: v.Text, oid: v.Type}, column)
	}

	start := len(rec.buf)
	var ok bool
	rec.buf, ok = f.appendText(rec.buf, ev)
	if !ok {
		return value{}
	}

	return value{text: rec.since(start)}
}

// expanded encodes a JSON payload as structured data. As in Debezium, a payload without an
// inferable schema stays a string. A payload that contradicts its inferred schema is written as plain
// JSON, whereas Debezium leaves it a string too.
func (d *debezium) expanded(rec *Record, payload value) []byte {
	root, schema, outcome := d.expander.analyze(payload.text)
	start := len(rec.buf)
	d.expander.start = start

	switch {
	case d.value == stringConverter && outcome == expanded:
		rec.buf = d.expander.appendStruct(rec.buf, root, schema)
	case d.value == stringConverter, d.value == bytesConverter:
		return rec.copied(payload.text)
	case d.value.withSchema():
		rec.buf = append(rec.buf, `{"schema":`...)
		rec.buf = d.appendPayloadSchema(rec.buf, payload, root, schema, outcome)
		rec.buf = append(rec.buf, `,"payload":`...)
		rec.buf = d.appendPayload(rec.buf, payload, root, schema, outcome)
		rec.buf = append(rec.buf, '}')
	default:
		rec.buf = d.appendPayload(rec.buf, payload, root, schema, outcome)
	}

	return rec.since(start)
}

func (d *debezium) appendPayload(dst []byte, payload value, root, schema int32, outcome expansion) []byte {
	switch outcome {
	case expanded:
		return d.expander.appendValue(dst, root, schema)
	case schemaConflict:
		return d.expander.appendValue(dst, root, 0)
	}
	return payload.appendJSON(dst)
}

func (d *debezium) appendPayloadSchema(dst []byte, payload value, root, schema int32, outcome expansion) []byte {
	switch {
	case outcome == expanded:
		name := "payload"
		if payload.column != nil {
			name = payload.column.Name
		}
		d.expander.path = append(d.expander.path[:0], name...)
		return append(d.expander.appendSchema(dst, schema, 0), '}')
	case outcome == schemaConflict, root != 0 && d.expander.nodes[root].kind == nodeArray && d.expander.nodes[root].child == 0:
		return append(dst, "null"...)
	}

	dst = append(dst, '{')
	dst = d.value.appendSchema(dst, payload)
	return append(dst, '}')
}
