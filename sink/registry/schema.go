package registry

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/twmb/franz-go/pkg/sr"

	"walrelay/sink/registry/serde"
)

// PrefixBytes is the size of the Confluent wire format's Prefix: a zero byte and the id.
const PrefixBytes = 5

// Schema is the immutable result of looking up a subject.
type Schema struct {
	ID        int
	Type      sr.SchemaType
	Prefix    [PrefixBytes]byte
	Validator *jsonschema.Schema // for a JSON schema with ROUTER_SCHEMA_CHECK
	Encoder   *serde.Encoder     // for Avro and Protobuf
	Reason    error              // why JSON values cannot be published; wraps ErrNoSchema
}

// lookup returns the schema for a topic and record name. It reuses cached if the id is unchanged.
func (c *Client) Lookup(ctx context.Context, topic, record string, cached *Schema) (*Schema, error) {
	subject := c.cfg.subject(topic, record)
	if c.cfg.recordTemplate() != "" && !recordName().MatchString(record) {
		return &Schema{Reason: fmt.Errorf("%w: %.100q is not a valid record name: correct the row or ROUTER_SCHEMA_RECORD", ErrNoSchema, record)}, nil
	}

	version := c.versions.of(subject)
	found, err := c.fetch(ctx, subject, version)
	switch {
	case errors.Is(err, errNotRegistered) && version != latestVersion:
		return &Schema{Reason: fmt.Errorf("%w: version %d of subject %s is not in the schema registry: register it, or correct ROUTER_SCHEMA_VERSION",
			ErrNoSchema, version, subject)}, nil
	case errors.Is(err, errNotRegistered):
		return &Schema{Reason: fmt.Errorf("%w: subject %s is not in the schema registry: register a schema", ErrNoSchema, subject)}, nil
	case err != nil:
		return nil, err
	case cached != nil && cached.Reason == nil && cached.ID == found.ID:
		return cached, nil
	}

	s := &Schema{ID: found.ID, Type: found.Type}
	binary.BigEndian.PutUint32(s.Prefix[1:], uint32(found.ID))

	if found.Type != sr.TypeJSON {
		s.Encoder, err = c.newEncoder(ctx, "subject "+subject, found, record)
	} else if c.cfg.Check {
		s.Validator, err = c.compile(ctx, subject, found)
	}

	if errors.Is(err, ErrNoSchema) {
		return &Schema{Reason: err}, nil
	}

	return s, err
}

// An EncodeFunc appends the Avro or Protobuf encoding of a JSON payload, without the schema id.
type EncodeFunc func(dst, payload []byte) ([]byte, error)

// EncoderByID reproduces what the producer writes with the given schema and record name. The error
// wraps ErrNoSchema if the id is not that of a usable Avro or Protobuf schema.
func (c *Client) EncoderByID(ctx context.Context, id int, record string) (EncodeFunc, error) {
	name := fmt.Sprint("schema ", id)

	// Each context has its own ids.
	schemaContext := contextOf(c.cfg.subject("{topic}", record))
	if strings.Contains(schemaContext, "{topic}") {
		return nil, fmt.Errorf("cannot look up %s, because the context in ROUTER_SCHEMA_SUBJECT depends on the topic", name)
	}

	found, err := c.request(name, func(client *sr.Client) (sr.SubjectSchema, error) {
		s, err := client.SchemaByID(sr.WithParams(ctx, sr.Subject(schemaContext)), id)
		return sr.SubjectSchema{Subject: schemaContext, Schema: s}, err
	})
	if errors.Is(err, errNotRegistered) || err == nil && found.Type == sr.TypeJSON {
		return nil, fmt.Errorf("%w: %s is not a registered Avro or Protobuf schema", ErrNoSchema, name)
	}
	if err != nil {
		return nil, err
	}

	encoder, err := c.newEncoder(ctx, name, found, record)
	if err != nil {
		return nil, err
	}

	return func(dst, payload []byte) ([]byte, error) { return encoder.Append(dst, payload, maxValueBytes) }, nil
}

// newEncoder compiles an Avro or Protobuf schema. name identifies it in errors.
func (c *Client) newEncoder(ctx context.Context, name string, root sr.SubjectSchema, record string) (*serde.Encoder, error) {
	references, err := c.references(ctx, name, root, map[string]bool{})
	if err != nil {
		return nil, err
	}

	compile := serde.NewAvro
	if root.Type == sr.TypeProtobuf {
		compile = serde.NewProtobuf
	}

	encoder, err := compile(root.Schema.Schema, references, record)
	if err != nil {
		return nil, fmt.Errorf("%w: cannot compile %s (%v): %v: correct the schema or ROUTER_SCHEMA_RECORD", ErrNoSchema, name, root.Type, err)
	}

	return encoder, nil
}

// references returns the transitive references of s whose names are not in seen, in dependency
// order. If two have the same name, the first applies, as it does in the registry and for consumers.
func (c *Client) references(ctx context.Context, name string, s sr.SubjectSchema, seen map[string]bool) ([]serde.Source, error) {
	var all []serde.Source
	for _, ref := range s.References {
		if seen[ref.Name] {
			continue
		}

		seen[ref.Name] = true
		if len(seen) >= maxSchemaDocuments {
			return nil, fmt.Errorf("%w: %s consists of more than %d schemas: merge some of them", ErrNoSchema, name, maxSchemaDocuments)
		}

		found, err := c.fetchReference(ctx, s.Subject, ref)
		if errors.Is(err, errNotRegistered) {
			return nil, fmt.Errorf("%w: %s references version %d of %s: register it", ErrNoSchema, name, ref.Version, inContextOf(s.Subject, ref.Subject))
		}
		if err != nil {
			return nil, err
		}

		nested, err := c.references(ctx, name, found, seen)
		if err != nil {
			return nil, err
		}
		all = append(append(all, nested...), serde.Source{Name: ref.Name, Text: found.Schema.Schema})
	}
	return all, nil
}

// maxValueBytes is the highest KAFKA_MAX_MESSAGE_BYTES.
const maxValueBytes = 64 << 20
