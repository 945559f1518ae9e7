package router

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/internal/textscan"
	"walrelay/outbox"
	"walrelay/outbox/identity"
)

// cloudEvents implements the Kafka protocol binding of CloudEvents 1.0. In binary mode the
// attributes are headers and the value is the payload. In structured mode both form one JSON
// object.
type cloudEvents struct {
	structured bool
	source     string
}

// reservedAttributes cannot be set with ROUTER_HEADERS.
const reservedAttributes = " specversion id source type subject time partitionkey traceparent tracestate data database64 "

// parseCloudEvents validates ROUTER_SOURCE and the extension attributes in ROUTER_HEADERS.
func parseCloudEvents(c *Config, headers []field) (*cloudEvents, []error) {
	var errs []error
	for _, h := range headers {
		if strings.Trim(h.name, "abcdefghijklmnopqrstuvwxyz0123456789") != "" {
			errs = append(errs,
				fmt.Errorf("ROUTER_HEADERS: %s is not a valid CloudEvents attribute name: use letters a-z and digits, as in name={column}", clip(h.name)))
		} else if strings.Contains(reservedAttributes, " "+h.name+" ") {
			errs = append(errs, fmt.Errorf("ROUTER_HEADERS: the relay sets the attribute %s: remove it", h.name))
		}
	}

	source := escapeURI(c.Source)
	if _, err := url.Parse(source); err != nil {
		errs = append(errs,
			fmt.Errorf("ROUTER_SOURCE: %s is not a URI reference, which CloudEvents requires: use for example /orders or urn:shop:orders", clip(c.Source)))
	}

	return &cloudEvents{structured: c.Format == formatStructured, source: source}, errs
}

// write sets the key, value and headers of rec.
func (c *cloudEvents) write(rec *Record, ev *outbox.Event, fields []field) error {
	if len(ev.EventType) == 0 {
		return unroutable("event type is NULL or empty, and a CloudEvent needs one: set it, or map its column with OUTBOX_COLUMN_EVENT_TYPE")
	}

	rec.Key = rec.copied(ev.Key())
	if err := rec.addWriterHeaders(ev.Headers); err != nil {
		return err
	}

	for i, h := range rec.Headers {
		if strings.HasPrefix(h.Key, "ce_") || strings.EqualFold(h.Key, "content-type") { // consumers would take it for an attribute
			rec.renameWriterHeader(i)
		}
	}

	// The Python SDK cannot read a record that has a null header.
	rec.Headers = slices.DeleteFunc(rec.Headers, func(h Header) bool { return h.Value == nil })
	a := attributes{rec: rec}

	// A tombstone must have a null value, so it always uses binary mode.
	if c.structured && ev.Payload != nil {
		a.structured = true
		a.start = len(rec.buf)
		rec.buf = append(rec.buf, '{')
	}

	written := len(rec.Headers) // so far, only the entries of the row's headers column
	content := contentType(ev)
	typ := content
	a.addPlain("specversion", bytesOf("1.0"))
	a.addID(ev)
	a.add("source", bytesOf(c.source))
	a.add("type", ev.EventType)
	a.addUnlessEmpty("subject", ev.AggregateID)

	if !ev.CreatedAt.IsZero() {
		var buf [maxTimeLength]byte
		a.addPlain("time", appendInstant(buf[:0], ev.CreatedAt))
	}
	if utf8.Valid(rec.Key) && !slices.Contains(rec.Key, 0) { // an attribute is text, whereas a bytea key can be any bytes
		a.addUnlessEmpty("partitionkey", rec.Key)
	}

	for _, h := range rec.Headers[:written] {
		if h.Key == "traceparent" || h.Key == "tracestate" {
			a.addUnlessEmpty(h.Key, h.Value)
		}
	}

	for i := range fields {
		if fields[i].name == "datacontenttype" {
			if text, ok := fields[i].appendText(nil, ev); ok {
				typ = string(text)
			}
			continue
		}

		if text, ok := fields[i].appendText(a.scratch[:0], ev); ok {
			a.add(fields[i].name, text)
		}
	}

	a.finish(ev, typ, content)
	return nil
}

const (
	jsonContent  = "application/json"
	textContent  = "text/plain"
	bytesContent = "application/octet-stream"
)

// contentType detects the payload's media type. Text counts as JSON if it is an object or an array.
func contentType(ev *outbox.Event) string {
	switch ev.PayloadType {
	case pgtype.JSONOID, pgtype.JSONBOID:
		return jsonContent
	case pgtype.ByteaOID:
		return bytesContent
	}

	o := textscan.Reader{Text: ev.Payload}
	o.SkipSpace()
	if c := o.Next(); (c == '{' || c == '[') && textscan.Valid(ev.Payload) {
		return jsonContent
	}

	return textContent
}

// dataEncoding returns how structured mode embeds the payload. The JSON event format (section 3.1)
// requires a JSON value if the declared media type is JSON, and a string otherwise.
func dataEncoding(payload []byte, declared, detected string) string {
	if declared == detected || detected == bytesContent {
		return detected
	}

	media, _, _ := strings.Cut(declared, ";")
	media = strings.ToLower(strings.TrimSpace(media))
	if (strings.HasSuffix(media, "/json") || strings.HasSuffix(media, "+json")) && textscan.Valid(payload) {
		return jsonContent
	}
	return textContent
}

// attributes writes CloudEvents attributes as headers or as fields of the JSON value.
type attributes struct {
	rec        *Record
	structured bool
	start      int // offset of the JSON object in the record's buffer
	scratch    [64]byte
}

func (a *attributes) add(name string, text []byte) {
	if !a.structured {
		a.rec.add(attributeHeader(a.rec, name), a.rec.copied(text))
		return
	}
	a.name(name)
	a.rec.buf = appendQuoted(a.rec.buf, text)
}

// addPlain is add for text that needs no JSON escaping.
func (a *attributes) addPlain(name string, text []byte) {
	if !a.structured {
		a.add(name, text)
		return
	}
	a.name(name)
	a.rec.buf = append(append(append(a.rec.buf, '"'), text...), '"')
}

func (a *attributes) addUnlessEmpty(name string, text []byte) {
	if len(text) > 0 {
		a.add(name, text)
	}
}

func (a *attributes) addID(ev *outbox.Event) {
	if ev.IDText != nil {
		a.add("id", ev.IDText)
		return
	}
	var buf [eventIDLength]byte
	a.addPlain("id", ev.ID.Append(buf[:0]))
}

// name starts a field of the JSON object.
func (a *attributes) name(name string) {
	if len(a.rec.buf) > a.start+1 {
		a.rec.buf = append(a.rec.buf, ',')
	}
	a.rec.buf = append(append(append(a.rec.buf, '"'), name...), '"', ':')
}

// attributeHeader returns the header name of an attribute.
func attributeHeader(rec *Record, name string) string {
	switch name { // constants avoid a copy
	case "specversion":
		return "ce_specversion"
	case "id":
		return identity.CloudEventsIDHeader
	case "source":
		return "ce_source"
	case "type":
		return "ce_type"
	case "subject":
		return "ce_subject"
	case "time":
		return "ce_time"
	case "partitionkey":
		return "ce_partitionkey"
	}

	start := len(rec.buf)
	rec.buf = append(append(rec.buf, "ce_"...), name...)
	return rec.sinceString(start)
}

// finish adds the payload. typ is its declared media type and content the detected one.
func (a *attributes) finish(ev *outbox.Event, typ, content string) {
	rec := a.rec
	if !a.structured {
		rec.Value = rec.copied(ev.Payload)
		if rec.Value != nil {
			rec.add("content-type", rec.copied(bytesOf(typ)))
		}
		return
	}

	a.add("datacontenttype", bytesOf(typ))
	switch dataEncoding(ev.Payload, typ, content) {
	case jsonContent:
		a.name("data")
		rec.buf = append(rec.buf, ev.Payload...)
	case textContent:
		a.name("data")
		rec.buf = appendQuoted(rec.buf, ev.Payload)
	default:
		a.name("data_base64")
		rec.buf = append(rec.buf, '"')
		rec.buf = appendBase64(rec.buf, ev.Payload)
		rec.buf = append(rec.buf, '"')
	}

	rec.buf = append(rec.buf, '}')
	rec.Value = rec.since(a.start)
	rec.add("content-type", rec.copied(bytesOf(identity.StructuredContentType+"; charset=UTF-8")))
}
