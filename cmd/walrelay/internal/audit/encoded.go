package audit

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"

	"walrelay/outbox/identity"
	"walrelay/router"
	"walrelay/sink/registry"
)

// maxEncoders bounds the cache of compiled schemas.
const maxEncoders = 1024

// reencoder verifies Avro and Protobuf values. A row's expected value depends on the schema id in its
// record, so the payload is saved (see label) and encoded once that record is found.
type reencoder struct {
	cfg         registry.Config
	registry    *registry.Client
	isJSON      map[subjectKey]bool
	unavailable bool // a subject lookup failed, so no more are attempted
	// An entry is nil if the relay cannot have produced a record with that schema id.
	encoders map[encoderKey]registry.EncodeFunc

	name, encoded []byte // reused buffers
}

type subjectKey struct{ topic, record string }

type encoderKey struct {
	id     uint32
	record string
}

func newReencoder(o Options) (*reencoder, error) {
	client, err := registry.New(o.Kafka.Schemas, o.Log)
	return &reencoder{cfg: o.Kafka.Schemas, registry: client, isJSON: map[subjectKey]bool{}, encoders: map[encoderKey]registry.EncodeFunc{}}, err
}

// schemaID returns the id in a value that has the Confluent wire format, or 0.
func schemaID(value []byte) uint32 {
	if len(identity.WithoutSchemaID(value)) == len(value) {
		return 0
	}
	return binary.BigEndian.Uint32(value[1:])
}

// keepPayload adds the row's value to its label, unless the relay is known not to encode it.
func (re *reencoder) keepPayload(ctx context.Context, l *label, rec *router.Record) {
	if len(rec.Value) == 0 || rec.Value[0] == 0 {
		return
	}

	re.name = re.cfg.AppendRecordName(re.name[:0], rec)
	key := subjectKey{rec.Topic, string(re.name)}
	isJSON, known := re.isJSON[key]
	if !known && !re.unavailable {
		typ, err := re.registry.SchemaType(ctx, key.topic, key.record)
		isJSON = typ == "JSON"
		re.unavailable = err != nil && !errors.Is(err, registry.ErrNoSchema)
		re.isJSON[key] = isJSON
	}

	if !isJSON {
		l.recordName = re.name
		l.payload = rec.Value
	}
}

// normalize gives each record whose value is the encoding of a row's payload that row's
// fingerprint, so that matching treats them as equal.
func (re *reencoder) normalize(ctx context.Context, g *group, labels *labels) error {
	for i := range g.records {
		r := &g.records[i]
		for _, row := range g.rows {
			if r.entry.schemaID == 0 || r.within == row.within {
				break
			}

			l, err := labels.get(row.entry.label)
			if err != nil {
				return err
			}
			if len(l.payload) == 0 {
				continue
			}

			encode, err := re.encoder(ctx, encoderKey{r.entry.schemaID, string(l.recordName)})
			if err != nil {
				return err
			}
			if encode == nil {
				continue
			}

			// The content hash (within) is a sum of hashes. Subtracting the payload's hash and adding that
			// of its encoding gives the content hash that a correct record has.
			re.encoded, err = encode(re.encoded[:0], l.payload)
			if err == nil && r.within == row.within-maphash.Bytes(valueSeed, l.payload)+maphash.Bytes(valueSeed, re.encoded) {
				r.within = row.within
				break
			}
		}
	}
	return nil
}

func (re *reencoder) encoder(ctx context.Context, key encoderKey) (registry.EncodeFunc, error) {
	if encode, known := re.encoders[key]; known {
		return encode, nil
	}

	encode, err := re.registry.EncoderByID(ctx, int(key.id), key.record)
	if err != nil && !errors.Is(err, registry.ErrNoSchema) {
		return nil, fmt.Errorf("compare encoded values (--ignore-values skips this): %w", err)
	}
	if len(re.encoders) == maxEncoders {
		clear(re.encoders)
	}

	re.encoders[key] = encode
	return encode, nil
}
