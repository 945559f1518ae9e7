package serde

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"math/big"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/twmb/avro"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
)

var (
	firstSeed = flag.Uint64("serde.seed", 1, "first seed of the round-trip tests")
	seeds     = flag.Uint64("serde.runs", 200, "random schemas per format")
)

const payloadsPerSchema = 10

// generator creates random schemas, each with a function that creates matching values.
type generator struct {
	rng   *rand.Rand
	names int
}

func pick[T any](g *generator, choices ...T) T { return choices[g.rng.IntN(len(choices))] }
func marshal(v any) string                     { return string(must(json.Marshal(v))) }

func (g *generator) name() string     { g.names++; return fmt.Sprint("T", g.names) }
func (g *generator) int64() int64     { return int64(g.rng.Uint64()) >> pick(g, 0, 0, 20, 48, 56, 63) }
func (g *generator) float64() float64 { return g.rng.NormFloat64() * pick(g, 0, 1, 1e-30, 1e18, 1e30) }

func (g *generator) text() string {
	return strings.Repeat(pick(g, "a", "ü", "\"\\\n", "<\x00", "😀"), pick(g, 0, 1, 3, 64, 130))
}

func (g *generator) time() time.Time {
	return time.UnixMicro(g.int64() >> 10).In(time.FixedZone("", pick(g, 0, 3600, -12600)))
}

func (g *generator) object(fields []string) string {
	g.rng.Shuffle(len(fields), func(i, j int) { fields[i], fields[j] = fields[j], fields[i] })
	return "{" + strings.Join(fields, pick(g, ",", " ,\n")) + "}"
}

// avroValue returns a value as JSON and as the Go value that the Avro library accepts.
type avroValue func() (string, any)

func (g *generator) avroScalar() (string, avroValue) {
	both := func(v any) (string, any) { return marshal(v), v }
	amount := func() (string, any) {
		r := new(big.Rat).Mul(big.NewRat(g.int64(), 1000), big.NewRat(pick(g, 1, g.int64()), 1))
		return r.FloatString(pick(g, 3, 5)), r
	}

	uuid := func() (string, any) {
		return both(fmt.Sprintf("%08x-0102-4304-8506-%012x", g.rng.Uint32(), g.rng.Uint32()))
	}

	const decimal = `"logicalType": "decimal", "precision": 40, "scale": 3}`
	named := `{"name": "` + g.name() + `", `
	c := pick(g, []struct {
		schema string
		value  avroValue
	}{
		{`"boolean"`, func() (string, any) { return both(pick(g, true, false)) }},
		{`"int"`, func() (string, any) { return both(int32(g.int64())) }},
		{`"long"`, func() (string, any) { return both(g.int64()) }},
		{`"float"`, func() (string, any) { return both(float32(g.float64())) }},
		{`"double"`, func() (string, any) { return both(g.float64()) }},
		{`"string"`, func() (string, any) { return both(g.text()) }},
		{`"bytes"`, func() (string, any) { return both([]byte(g.text())) }},
		{named + `"type": "enum", "symbols": ["A", "B"]}`, func() (string, any) { return both(pick(g, "A", "B")) }},
		{logical("long", pick(g, "timestamp-millis", "timestamp-micros", "timestamp-nanos")), func() (string, any) { return both(g.time()) }},
		{logical("string", "uuid"), uuid},
		{named + `"type": "fixed", "size": 16, "logicalType": "uuid"}`, uuid},
		{`{"type": "bytes", ` + decimal, amount},
		{named + `"type": "fixed", "size": 20, ` + decimal, amount},
	}...)
	return c.schema, c.value
}

func (g *generator) avroType(depth int) (string, avroValue) {
	kind := pick(g, "scalar", "scalar", "record", "array", "map")
	if depth == 0 || kind == "scalar" {
		return g.avroScalar()
	}
	if kind == "record" {
		return g.avroRecord(depth)
	}

	schema, item := g.avroType(depth - 1)
	schema = fmt.Sprintf(`{"type": %q, %q: %s}`, kind, map[string]string{"array": "items", "map": "values"}[kind], schema)
	return schema, func() (string, any) {
		var texts, fields []string
		list := []any{}
		entries := map[string]any{}
		for i := range pick(g, 0, 1, 2, 70/(depth*depth*depth)) {
			text, v := item()
			key := fmt.Sprint(g.text(), i)
			texts = append(texts, text)
			fields = append(fields, marshal(key)+":"+text)
			list = append(list, v)
			entries[key] = v
		}

		if kind == "map" {
			return g.object(fields), entries
		}
		return "[" + strings.Join(texts, ", ") + "]", list
	}
}

func (g *generator) avroRecord(depth int) (string, avroValue) {
	var fields []string
	var values []avroValue
	var nullable []bool
	for i := range 1 + g.rng.IntN(6) {
		schema, value := g.avroType(depth - 1)
		wrapped := fmt.Sprintf(pick(g, `%s`, `%s`, `["null", %s]`, `[%s, "null"]`), schema)
		fields = append(fields, fmt.Sprintf(`{"name": "f%d", "type": %s}`, i, wrapped))
		values = append(values, value)
		nullable = append(nullable, wrapped != schema)
	}

	return fmt.Sprintf(`{"type": "record", "name": %q, "fields": [%s]}`, g.name(), strings.Join(fields, ",")), func() (string, any) {
		var texts []string
		record := map[string]any{}
		for i, value := range values {
			text, v := value()
			if nullable[i] && pick(g, true, false, false) {
				text = pick(g, "null", "")
				v = nil
			}
			if record[fmt.Sprint("f", i)] = v; text != "" {
				texts = append(texts, fmt.Sprintf(`"f%d": %s`, i, text))
			}
		}
		return g.object(texts), record
	}
}

// The Avro library must decode our bytes to the same value as its own encoding of the original.
func TestAvroRoundTrip(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		text, value := (&generator{rng: rand.New(rand.NewPCG(seed, 0))}).avroRecord(4)
		e := must(NewAvro(text, nil, ""))
		schema := avro.MustParse(text)
		for range payloadsPerSchema {
			payload, original := value()
			var got, want any
			must(schema.Decode(must(schema.Encode(original)), &want))
			rest, err := e.Append(nil, []byte(payload), 8*testLimit)
			if err == nil {
				rest, err = schema.Decode(rest, &got)
			}
			if err != nil || len(rest) > 0 || !reflect.DeepEqual(got, want) {
				t.Fatalf("seed %d: %v\n%s\n%.2000s", seed, err, text, payload)
			}
		}
	}
}

func (g *generator) protoScalar() (string, func() string) {
	const known = "google.protobuf."
	c := pick(g, []struct {
		name  string
		value func() any
	}{
		{pick(g, "bool", known+"BoolValue"), func() any { return pick(g, true, false) }},
		{pick(g, "int32", "sint32", "sfixed32", known+"Int32Value"), func() any { return int32(g.int64()) }},
		{pick(g, "uint32", "fixed32"), func() any { return uint32(g.int64()) }},
		{pick(g, "int64", "sint64", "sfixed64"), func() any { return pick[any](g, g.int64(), fmt.Sprint(g.int64())) }},
		{pick(g, "uint64", "fixed64", known+"UInt64Value"), func() any { return uint64(g.int64()) }},
		{pick(g, "float", "double"), func() any { return pick[any](g, g.float64(), g.float64(), "-Infinity") }},
		{pick(g, "string", known+"StringValue"), func() any { return g.text() }},
		{"bytes", func() any { return []byte(g.text()) }},
		{"E", func() any { return pick[any](g, "ZERO", "NEGATIVE", 7) }},
		{known + "Timestamp", func() any { return g.time() }},
		{known + "Duration", func() any { return pick(g, "0s", "-1.5s") }},
		{known + "Value", func() any { return pick[any](g, nil, 0, "", false, []any{}) }},
		{known + "Struct", func() any { return map[string]any{g.text(): []any{nil, g.float64(), map[string]any{"a": true}}} }},
	}...)
	return c.name, func() string { return marshal(c.value()) }
}

// protoMessage returns a message's name, and its definition followed by those of its field types.
func (g *generator) protoMessage(depth int) (name, definitions string, value func() string) {
	var body string
	var fields []func() string
	for i := range 1 + g.rng.IntN(8) {
		typ, item := g.protoScalar()
		if depth > 0 && pick(g, true, false, false) {
			var nested string
			typ, nested, item = g.protoMessage(depth - 1)
			definitions += nested
		}

		label := pick(g, "%s", "optional %s", "repeated %s", "map<string, %s>", "map<sint64, %s>")
		body += fmt.Sprintf("%s field_n%d = %d; ", fmt.Sprintf(label, typ), i, i+pick(g, 1, 100, 100_000))
		fields = append(fields, func() string {
			if !strings.HasPrefix(label, "map") && !strings.HasPrefix(label, "repeated") {
				return item()
			}

			var items, entries []string
			for key := range g.rng.IntN(4) {
				items = append(items, item())
				entries = append(entries, fmt.Sprintf(`"%d": %s`, key-1, items[key]))
			}
			if strings.HasPrefix(label, "map") {
				return g.object(entries)
			}
			return "[" + strings.Join(items, ",") + "]"
		})
	}

	name = g.name()
	return name, "message " + name + " { " + body + "}\n" + definitions, func() string {
		var texts []string
		for i, field := range fields {
			if g.rng.IntN(5) > 0 {
				texts = append(texts, fmt.Sprintf(`"%s%d": %s`, pick(g, "field_n", "fieldN"), i, field()))
			}
		}
		return g.object(texts)
	}
}

// The Protobuf library must decode our bytes to the message that it parses from the same JSON.
func TestProtobufRoundTrip(t *testing.T) {
	header := `syntax = "proto3"; enum E { ZERO = 0; NEGATIVE = -1; }`
	for _, file := range []string{"timestamp", "duration", "struct", "wrappers"} {
		header += `import "google/protobuf/` + file + `.proto";`
	}

	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		_, text, value := (&generator{rng: rand.New(rand.NewPCG(seed, 0))}).protoMessage(3)
		e := must(NewProtobuf(header+text, nil, ""))
		message := must(linkProto(header+text, nil)).Messages().Get(0)
		for range payloadsPerSchema {
			payload := []byte(value())
			got := dynamicpb.NewMessage(message)
			want := dynamicpb.NewMessage(message)
			if err := protojson.Unmarshal(payload, want); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}

			encoded, err := e.Append(nil, payload, testLimit)
			if err == nil {
				err = proto.Unmarshal(encoded[1:], got)
			}
			if err != nil || !proto.Equal(got, want) || !bytes.Equal(encoded, must(e.Append(nil, payload, testLimit))) {
				t.Fatalf("seed %d: %v\n%s\n%.2000s", seed, err, text, payload)
			}
		}
	}
}
