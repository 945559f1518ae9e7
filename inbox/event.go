package inbox

import (
	"bytes"
	"fmt"
	"maps"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox/identity"
)

// Event is a record that walrelay published.
type Event struct {
	// ID is the event id. If it is not a UUID, it is unique only together with the header
	// outbox_source, or with Topic if that header is missing.
	ID string
	// Type is the event type. In the Debezium format, ROUTER_HEADERS must put it in a header such as eventType or type.
	Type          string
	AggregateType string // native format only
	AggregateID   string // native format only
	Key           []byte // the record key, or nil
	Payload       []byte // the record value; nil is a tombstone. See also Data
	// Headers has the first value of each record header; a null value becomes "". Wrap it in a
	// propagation.MapCarrier to extract the producer's trace context.
	Headers map[string]string

	Topic     string
	Partition int32 // -1 if the event is a retried dead letter
	Offset    int64 // -1 if the event is a retried dead letter
}

// FromRecord reads an event from a record in any ROUTER_FORMAT. ID is empty if the record has none.
func FromRecord(r *kgo.Record) Event { return fromRecord(r, identity.Detect(r)) }

func fromRecord(r *kgo.Record, format identity.Format) Event {
	headers := make(map[string]string, len(r.Headers))
	for _, h := range r.Headers {
		if _, repeated := headers[h.Key]; !repeated {
			headers[h.Key] = string(h.Value)
		}
	}

	e := Event{
		ID: string(format.Read(r).ID), Type: headers["event_type"],
		AggregateType: headers["aggregate_type"], AggregateID: headers["aggregate_id"],
		Key: r.Key, Payload: r.Value, Headers: headers, Topic: r.Topic, Partition: r.Partition, Offset: r.Offset,
	}
	switch format {
	case identity.CloudEvents, identity.CloudEventsJSON:
		e.Type = string(identity.Attribute(r, "type"))
	case identity.Debezium:
		e.Type = debeziumType(headers)
	}

	return e
}

// source returns the name of the event's outbox if it is known and needed to identify the event.
func (e *Event) source() string {
	source := e.Headers[identity.SourceHeader]
	if source == "" || identity.Global([]byte(e.ID)) {
		return ""
	}
	return validText(source)
}

// createdAt returns the time of the event's row in RFC 3339, or "" if the record lacks it.
func (e *Event) createdAt() string {
	switch {
	case e.Headers[identity.CloudEventsIDHeader] == e.ID && e.Headers["ce_time"] != "":
		return e.Headers["ce_time"]
	case e.isStructured():
		return string(field(identity.WithoutSchemaID(e.Payload), "time"))
	}
	return e.Headers["created_at"]
}

// location returns topic/partition/offset, or the topic alone for a retried dead letter.
func (e *Event) location() string {
	if e.Offset < 0 {
		return e.Topic
	}
	return fmt.Sprintf("%s/%d/%d", e.Topic, e.Partition, e.Offset)
}

func (e Event) clone() Event {
	e.Key = bytes.Clone(e.Key)
	e.Payload = bytes.Clone(e.Payload)
	e.Headers = maps.Clone(e.Headers)
	return e
}
