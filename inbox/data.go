package inbox

import (
	"bytes"
	"encoding/base64"
	"strings"

	"walrelay/internal/textscan"
	"walrelay/outbox/identity"
)

// Data returns the payload of the event's outbox row, without what the record's format has added: the envelope of
// cloudevents-json, the prefix of a schema registry, and the schema, envelope and string encoding of Debezium's JSON converter.
// It returns nil for a tombstone, and Payload if that is not JSON. The result may share its memory with Payload.
//
// Without a schema, only its form identifies Debezium's envelope: compact JSON with several fields, of which the first is
// "payload". If your own payloads have that form in the Debezium format, use Payload.
func (e Event) Data() []byte {
	value := identity.WithoutSchemaID(e.Payload)
	switch {
	case len(value) < len(e.Payload) && !textscan.Valid(value):
		return e.Payload
	case e.isStructured():
		return cloudEventData(value)
	case e.isDebezium() && textscan.Valid(value):
		return debeziumData(value)
	}
	return value
}

// isStructured reports whether the payload is the envelope of this event. A native record can have any content type.
func (e *Event) isStructured() bool {
	return strings.HasPrefix(e.Headers["content-type"], identity.StructuredContentType) && string(field(identity.WithoutSchemaID(e.Payload), "id")) == e.ID
}

func (e *Event) isDebezium() bool {
	_, native := e.Headers[identity.NativeIDHeader]
	_, cloudEvent := e.Headers[identity.CloudEventsIDHeader]
	_, hasID := e.Headers[identity.DebeziumIDHeader]
	return hasID && !native && !cloudEvent
}

// field returns a field of a JSON object, and a string without its quotes. It is nil if the field is missing or null.
func field(object []byte, path ...string) []byte {
	value, _, _ := textscan.Member(object, path, []byte{})
	return value
}

func cloudEventData(envelope []byte) []byte {
	if encoded := field(envelope, "data_base64"); encoded != nil {
		data, err := base64.StdEncoding.AppendDecode([]byte{}, encoded)
		if err != nil {
			return nil
		}
		return data
	}

	media, _, _ := strings.Cut(strings.ToLower(string(field(envelope, "datacontenttype"))), ";")
	media = strings.TrimSpace(media)
	if media == "" || strings.HasSuffix(media, "/json") || strings.HasSuffix(media, "+json") {
		return textscan.Raw(envelope, []string{"data"})
	}
	return field(envelope, "data")
}

func debeziumData(value []byte) []byte {
	inner := textscan.Raw(value, []string{"payload"})
	rest, first := bytes.CutPrefix(value, []byte(`{"payload":`))
	enveloped := first && bytes.HasPrefix(rest, inner) && rest[len(inner)] == ','
	if hasConnectSchema(value) {
		enveloped = bytes.HasSuffix(field(value, "schema", "name"), []byte(".Value"))
		value = inner
		inner = textscan.Raw(value, []string{"payload"})
	}
	if enveloped && inner != nil {
		value = inner
	}

	// Unless it is expanded, the converter encodes a JSON payload as a string.
	text, quoted, _ := textscan.Member(value, nil, nil)
	if text == nil || (quoted && textscan.Valid(text)) {
		return text
	}
	return value
}

// hasConnectSchema reports whether value is the output of JsonConverter with schemas.enable.
func hasConnectSchema(value []byte) bool {
	return (bytes.HasPrefix(value, []byte(`{"schema":{"type":`)) || bytes.HasPrefix(value, []byte(`{"schema":null,`))) &&
		textscan.Raw(value, []string{"payload"}) != nil
}

// debeziumType returns the first of the headers that Debezium's users commonly give the event type, without a converter's encoding.
func debeziumType(headers map[string]string) string {
	for _, name := range []string{"event_type", "eventType", "event-type", "eventtype", "type"} {
		value := []byte(headers[name])
		switch {
		case hasConnectSchema(value):
			value = field(value, "payload")
		case textscan.Valid(value):
			value = field(value)
		}
		if len(value) > 0 {
			return string(value)
		}
	}
	return ""
}
