package sink

import (
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/internal/textscan"
	"walrelay/sink/registry"
	"walrelay/sink/registry/serde"
)

var (
	jsonContentType = []byte("application/json")
	contentTypes    = [...][]byte{sr.TypeAvro: []byte("application/avro"), sr.TypeProtobuf: []byte("application/protobuf")}
)

// prepare serializes a record and validates it against its topic. Every record passes through it
// before the client receives it, whether it comes from Produce or from a topic's queue. The caller
// has run selectSchema. After an error the record is unchanged.
func (p *Producer) prepare(e *Entry, info *topicInfo) error {
	e.payload = e.Record.Value
	e.contentType = nil

	if info.err == nil && p.needsSchema(e) {
		if err := e.serialize(e.schema); err != nil {
			return err
		}
	}

	e.size = batchSize(&e.Record)
	err := info.check(&e.Record, e.size, &p.cfg)
	if err != nil {
		e.unprepare()
	}

	return err
}

// unprepare restores the JSON value and content type that prepare replaced, so that the next
// attempt can use a newer schema.
func (e *Entry) unprepare() {
	e.Record.Value = e.payload
	if e.contentType != nil {
		e.contentType.Value = jsonContentType
	}
}

// serialize converts a JSON value to the Confluent wire format.
func (e *Entry) serialize(s *registry.Schema) error {
	switch {
	case s.Reason != nil:
		return &RowError{e.Record.Topic, NoSchema, s.Reason}
	case s.Encoder != nil:
		return e.encode(s)
	}

	if !textscan.Valid(e.payload) {
		return &RowError{e.Record.Topic, NoSchema,
			errors.New("the value is neither JSON nor in the Confluent wire format: correct the payload, or unset ROUTER_SCHEMA_REGISTRY_URL and run walrelay accept")}
	}

	if s.Validator != nil {
		if err := s.Validate(e.payload); err != nil {
			return e.schemaMismatch(s, err)
		}
	}

	e.Record.Frame(s.Prefix[:])
	return nil
}

// encode replaces the value with its Avro or Protobuf encoding, and updates a JSON content type.
func (e *Entry) encode(s *registry.Schema) (err error) {
	limit := int(e.p.cfg.MaxMessageBytes)
	e.encoded, err = s.Encoder.Append(append(e.encoded[:0], s.Prefix[:]...), e.payload, limit)
	if errors.Is(err, serde.ErrTooLarge) {
		return &RowError{e.Record.Topic, TooLarge,
			fmt.Errorf("the encoded value exceeds KAFKA_MAX_MESSAGE_BYTES (%d): raise it, and the topic's max.message.bytes if that is lower", limit)}
	}
	if err != nil {
		return e.schemaMismatch(s, err)
	}

	e.Record.Value = e.encoded
	for i := range e.Record.Headers {
		if h := &e.Record.Headers[i]; string(h.Value) == string(jsonContentType) && strings.EqualFold(h.Key, "content-type") {
			e.contentType = h
			h.Value = contentTypes[s.Type]
			break
		}
	}

	return nil
}

func (e *Entry) schemaMismatch(s *registry.Schema, err error) error {
	return &RowError{e.Record.Topic, NoSchema,
		fmt.Errorf("the value does not match schema %d: %w: correct the payload, or register a version that accepts it", s.ID, err)}
}
