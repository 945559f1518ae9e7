package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/sr"
	"github.com/twmb/franz-go/pkg/sr/srfake"
)

const plainJSON = "plain JSON"

// The schemas of the payload in insertSQL.
const (
	avroMoney = `{"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 2}`
	avroOrder = `{"type": "record", "name": "Order", "fields": [{"name": "order_id", "type": "long"},
		{"name": "customer", "type": {"type": "record", "name": "Customer", ` +
		`"fields": [{"name": "id", "type": "string"}, {"name": "email", "type": ["null", "string"]}]}},
		{"name": "lines", "type": {"type": "array", "items": {"type": "record", "name": "Line", "fields": [
			{"name": "sku", "type": "string"}, {"name": "quantity", "type": "int"}, {"name": "price", "type": ` + avroMoney + `}]}}},
		{"name": "currency", "type": {"type": "enum", "name": "Currency", "symbols": ["USD", "EUR"]}}, {"name": "total", "type": ` + avroMoney + `},
		{"name": "placed_at", "type": {"type": "long", "logicalType": "timestamp-micros"}}, {"name": "note", "type": ["null", "string"]}]}`
	protobufOrder = `syntax = "proto3"; import "google/protobuf/timestamp.proto";
		message Order { int64 order_id = 1; Customer customer = 2; repeated Line lines = 3; Currency currency = 4;
			double total = 5; google.protobuf.Timestamp placed_at = 6; optional string note = 7; }
		message Customer { string id = 1; string email = 2; } enum Currency { USD = 0; EUR = 1; }
		message Line { string sku = 1; int32 quantity = 2; double price = 3; }`
)

// encodings drains one backlog as Avro and as Protobuf, alternating with plain JSON. The registry
// is a mock: the relay contacts it only every few seconds.
func (b *bench) encodings(ctx context.Context) (err error) {
	registry := srfake.New()
	defer registry.Close()
	registry.SeedSchema("Avro", 1, 1, sr.Schema{Type: sr.TypeAvro, Schema: avroOrder})
	registry.SeedSchema("Protobuf", 1, 2, sr.Schema{Type: sr.TypeProtobuf, Schema: protobufOrder})

	d, err := b.database(ctx, "encodings")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()

	trials := []string{plainJSON}
	for range b.rounds {
		trials = append(trials, "Avro", plainJSON, "Protobuf", plainJSON)
	}
	if err := d.backlog(ctx, len(trials)); err != nil {
		return err
	}

	var all []drainResult
	for n, encoding := range trials {
		t := trial{slot: fmt.Sprint("turn_", n), after: "keep"}
		if encoding != plainJSON {
			t.env = []string{"ROUTER_SCHEMA_REGISTRY_URL=" + registry.URL(), "ROUTER_SCHEMA_SUBJECT=" + encoding}
		}

		f, err := d.drainWithRelay(ctx, t, d.rows)
		if err != nil {
			return fmt.Errorf("%s: %w", encoding, err)
		}
		f.What = encoding
		d.logDrain(f)
		all = append(all, f)
	}

	compareBy(all, plainJSON, func(f drainResult) float64 { return f.Rate })
	b.result.Encodings = all
	for _, encoding := range []string{"Avro", "Protobuf"} {
		b.result.recordRatios("catch-up as "+encoding+" ÷ plain JSON, keep", all, encoding)
	}
	return nil
}
