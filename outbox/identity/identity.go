// Package identity defines what makes two Kafka records the same event, in every record format.
// The router writes the headers named here; the audit and the inbox read them. Users may not rely on this package.
//
// A UUID identifies an event by itself. Any other id, such as a row id, is unique only within its
// outbox, so the relay adds SourceHeader to such records.
package identity

import (
	"bytes"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/textscan"
	"walrelay/outbox"
)

// Format is a value of ROUTER_FORMAT.
type Format string

// The record formats.
const (
	Native          Format = "native"
	Debezium        Format = "debezium"
	CloudEvents     Format = "cloudevents"      // binary content mode
	CloudEventsJSON Format = "cloudevents-json" // structured content mode
)

// DefaultTopic returns the topic template of a format if ROUTER_TOPIC is unset.
func DefaultTopic(f Format) string {
	if f == Debezium {
		return "outbox.event.{aggregate_type}"
	}
	return "{service}.{aggregate}.{event}"
}

// The headers that identify an event and its delivery.
const (
	NativeIDHeader      = "event_id"
	DebeziumIDHeader    = "id"
	CloudEventsIDHeader = "ce_id"
	SourceHeader        = "outbox_source" // names the outbox, if the id is not a UUID
	PositionHeader      = "position"      // informational, not part of the identity
	ReplayedHeader      = "replayed"      // "true" on records of walrelay replay
)

// WriterPrefix is prepended to a name in the row's headers column if it equals a relay header's.
const WriterPrefix = "writer_"

// StructuredContentType is the media type of a record in the CloudEventsJSON format.
const StructuredContentType = "application/cloudevents+json"

// Reserved reports whether only the relay may write a header of this name, even on a record to
// which the relay does not add it.
func Reserved(header string) bool {
	switch header {
	case NativeIDHeader, SourceHeader, PositionHeader, ReplayedHeader:
		return true
	}
	return false
}

// Identity identifies an event. Its slices may alias the record that it was read from.
type Identity struct {
	// ID is the event id as the record carries it, including the JSON encoding of a Kafka Connect
	// header converter. It is nil if the record has no id.
	ID []byte
	// Source names the outbox. It is nil if the id is a UUID, and on records of producers that do
	// not write SourceHeader: Debezium, the Debezium format without ROUTER_SOURCE, and earlier
	// versions of the relay.
	Source []byte
}

// Global reports whether an event id is unique across outboxes, that is, whether it is a UUID.
func Global(id []byte) bool {
	if len(id) > 0 && id[0] == '{' { // JsonConverter with a schema
		id = textscan.Raw(id, []string{"payload"})
	}
	_, ok := outbox.ParseEventID(bytes.Trim(id, `"`))
	return ok
}

// Detect returns the format of a record. It relies on the order of the headers: a native record
// starts with NativeIDHeader, whichever headers its writer has added.
func Detect(r *kgo.Record) Format {
	headers := r.Headers
	if len(headers) > 0 && headers[0].Key == ReplayedHeader { // a replay prepends it
		headers = headers[1:]
	}

	switch {
	case len(headers) > 0 && headers[0].Key == NativeIDHeader:
		return Native
	case Header(r, CloudEventsIDHeader) != nil:
		return CloudEvents
	case bytes.HasPrefix(Header(r, "content-type"), []byte(StructuredContentType)):
		return CloudEventsJSON
	case Header(r, NativeIDHeader) == nil && Header(r, DebeziumIDHeader) != nil:
		return Debezium
	}

	return Native
}

// Read returns the identity of a record in format f.
func (f Format) Read(r *kgo.Record) Identity {
	var i Identity
	switch f {
	case Debezium:
		i.ID = Header(r, DebeziumIDHeader)
	case CloudEvents, CloudEventsJSON:
		i.ID = Attribute(r, "id")
	default:
		i.ID = Header(r, NativeIDHeader)
	}

	if source := Header(r, SourceHeader); source != nil && !Global(i.ID) {
		i.Source = source
	}

	return i
}

// Attribute returns a CloudEvents attribute of a record in either content mode, or nil. A
// tombstone uses binary mode in both formats.
func Attribute(r *kgo.Record, name string) []byte {
	if value := Header(r, "ce_"+name); value != nil {
		return value
	}

	if !bytes.HasPrefix(Header(r, "content-type"), []byte(StructuredContentType)) {
		return nil
	}

	value, _, _ := textscan.Member(WithoutSchemaID(r.Value), []string{name}, nil)
	return value
}

// WithoutSchemaID strips the prefix of the Confluent wire format, if value has one.
func WithoutSchemaID(value []byte) []byte {
	const prefix = 5 // a zero byte and a 32-bit schema id
	if len(value) >= prefix && value[0] == 0 {
		return value[prefix:]
	}
	return value
}

// Header returns the value of the first header with this name, or nil. The first is the relay's
// own: earlier versions appended a row's header of the same name without renaming it.
func Header(r *kgo.Record, name string) []byte {
	for i := range r.Headers {
		if r.Headers[i].Key == name {
			return r.Headers[i].Value
		}
	}
	return nil
}
