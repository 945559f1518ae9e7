package router

import "walrelay/outbox"

// enveloped encodes the payload and the fields of ROUTER_ENVELOPE as one struct.
func (d *debezium) enveloped(rec *Record, ev *outbox.Event, payload value) []byte {
	var root int32
	var schema int32
	outcome := noSchema
	if d.expand && payload.text != nil && typeOf(payload.oid).kind == kindText {
		root, schema, outcome = d.expander.analyze(payload.text)
	}

	fields := make([]value, len(d.envelope))
	for i := range d.envelope {
		fields[i] = d.fieldValue(rec, &d.envelope[i], ev)
	}

	start := len(rec.buf)
	d.expander.start = start

	if d.value == stringConverter {
		rec.buf = append(rec.buf, "Struct{"...)
		if payload.text != nil {
			rec.buf = append(rec.buf, "payload="...)
			if outcome == expanded {
				rec.buf = d.expander.appendStruct(rec.buf, root, schema)
			} else {
				rec.buf = payload.appendText(rec.buf, stringConverter)
			}
		}

		for i, field := range fields {
			if field.text == nil {
				continue
			}
			if len(rec.buf)-start > len("Struct{") {
				rec.buf = append(rec.buf, ',')
			}
			rec.buf = append(append(rec.buf, d.envelope[i].name...), '=')
			rec.buf = field.appendText(rec.buf, stringConverter)
		}

		rec.buf = append(rec.buf, '}')
		return rec.since(start)
	}

	if d.value.withSchema() {
		rec.buf = append(rec.buf, `{"schema":{"type":"struct","fields":[`...)
		rec.buf = d.appendPayloadSchema(rec.buf, payload, root, schema, outcome)
		rec.buf = appendFieldName(rec.buf, "payload")
		for i, field := range fields {
			rec.buf = autoConverter.appendSchema(append(rec.buf, ",{"...), field)
			rec.buf = appendFieldName(append(rec.buf, '}'), d.envelope[i].name)
		}

		rec.buf = append(rec.buf, `],"optional":false,"name":`...)
		rec.buf = appendQuoted(rec.buf, bytesOf(d.namespace+string(ev.AggregateType)+".Value"))
		rec.buf = append(rec.buf, `},"payload":`...)
	}

	rec.buf = append(rec.buf, `{"payload":`...)
	rec.buf = d.appendPayload(rec.buf, payload, root, schema, outcome)
	for i, field := range fields {
		rec.buf = appendQuoted(append(rec.buf, ','), []byte(d.envelope[i].name))
		rec.buf = field.appendJSON(append(rec.buf, ':'))
	}

	rec.buf = append(rec.buf, '}')
	if d.value.withSchema() {
		rec.buf = append(rec.buf, '}')
	}

	return rec.since(start)
}

// appendFieldName adds a field name to the schema object at the end of dst.
func appendFieldName(dst []byte, name string) []byte {
	if string(dst[len(dst)-4:]) == "null" { // a payload without a schema
		return dst
	}
	dst = append(dst[:len(dst)-1], `,"field":`...)
	return append(appendQuoted(dst, []byte(name)), '}')
}
