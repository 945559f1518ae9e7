package serde

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
)

const testLimit = 1 << 20

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// checkEncoding expects hexadecimal bytes, or the error text that follows "!".
func checkEncoding(t *testing.T, e *Encoder, payload, want string) {
	t.Helper()
	got, err := e.Append(nil, []byte(payload), testLimit)
	if text, fails := strings.CutPrefix(want, "!"); fails {
		if err == nil || !strings.Contains(err.Error(), text) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%.100s: %x, %v; want error %q", payload, got, err, text)
		}
	} else if err != nil || hex.EncodeToString(got) != strings.ReplaceAll(want, " ", "") {
		t.Errorf("%.100s: %x, %v; want %s", payload, got, err, want)
	}
}

func logical(typ, name string) string {
	return fmt.Sprintf(`{"type": %q, "logicalType": %q}`, typ, name)
}

const money = `{"type": "bytes", "logicalType": "decimal", "precision": 5, "scale": 2}`

func TestAvroValues(t *testing.T) {
	for schema, cases := range map[string]map[string]string{
		`"long"`: {`9007199254740993`: "8280808080808020", `"-1"`: "01", `1.0`: "02", `1e2`: "c801", `-0`: "00",
			`1.5`: "!64-bit integer", `9223372036854775808`: "!64-bit", `1e999999999`: "!64-bit", `1 2`: "!invalid JSON", ``: "!expected"},
		`"int"`:    {`-2147483648`: "ffffffff0f", `2147483648`: "!32-bit", `null`: "!32-bit"},
		`"float"`:  {`"Infinity"`: "0000807f", `1e39`: "!range"},
		`"double"`: {`9007199254740992`: "0000000000004043", `9007199254740993`: "!rounding"},
		`"string"`: {`"é\n"`: "06c3a90a", "\"\xff\"": "!Unicode", `"\ud800"`: "!Unicode", `1`: "!a string"},
		`"bytes"`:  {`"/w=="`: "ff", `"_w"`: "ff", `"secret!"`: "!base64", `"\\x00Ff"`: "00ff", `"\\x"`: "", `"\\x0"`: "!hexadecimal"},
		money:      {`1.28`: "0080", `"-1.28"`: "80", `0`: "00", `1.500`: "0096", `1.001`: "!scale 2", `1000`: "!precision 5"},

		logical("bytes", "big-decimal"):           {`"12.34"`: "0404d204", `1e3`: "020105", `"secret"`: "!a decimal"},
		logical("long", "timestamp-millis"):       {`"1970-01-01T01:00:00.0019+01:00"`: "02", `5`: "0a", `"1970-01-01T00:00:00"`: "!time zone"},
		logical("long", "timestamp-nanos"):        {`"2300-01-01T00:00:00Z"`: "!range"},
		logical("long", "local-timestamp-micros"): {`"1970-01-01T00:00:00.000002"`: "04", `"1970-01-01T00:00:00Z"`: "!without a time zone"},
		logical("int", "date"):                    {`"1969-12-31"`: "01", `"2026-02-30"`: "!a date"},
		logical("int", "time-millis"):             {`"00:00:01.5"`: "b817", `86400000`: "!a time"},
		logical("string", "uuid"):                 {`"secret"`: "!UUID"},

		`{"type": "fixed", "name": "F", "size": 2}`:                            {`"AQI="`: "0102", `"AQ=="`: "!2 bytes"},
		`{"type": "enum", "name": "E", "symbols": ["A", "B"], "default": "A"}`: {`"B"`: "02", `"secret"`: "!enum E"},
		`["float", "long", "string", "null"]`: {`1`: "0202", `0.5`: "000000003f", `"1"`: "040231", `null`: "06",
			`{"float": 1}`: "000000803f", `{"long": 1, "string": "a"}`: "!/string", `{}`: "!float or long", `true`: "!float or long"},
		`{"type": "map", "values": "int"}`: {`{}`: "00", `{"a": 1}`: "0202610200", `{"a": 1, "b": 1, "a": 2}`: "!distinct", `{"a": 1,}`: "!invalid JSON",
			`[ ]`: "00", `[1]`: "!an object", `[`: "!an object"},
		`{"type": "record", "name": "Tree", "fields": [{"name": "c", "type": {"type": "array", "items": "Tree"}, "default": []}]}`: {`{"c": [{}]}`: "020000"},
		`{"type": "record", "name": "shop.R", "fields": [{"name": "id", "type": "int", "aliases": ["old"]},
			{"name": "unit", "type": {"type": "enum", "name": "U", "symbols": ["G", "KG"]}, "default": "KG"},
			{"name": "other", "type": ["U", "null"], "default": "G"}, {"name": "fee", "type": ` + money + `, "default": "d"},
			{"name": "parts", "type": [{"type": "array", "items": "R"}, "null"]}]}`: {
			`{"id": 1}`: "02 02 0000 0264 02", `{"other": null, "old": 1}`: "02 02 02 0264 02",
			`{}`: `!"/id": required`, `{"id": 1, "old": 1}`: "!more than once", `{"id": 1, "x": null}`: `!"/x": not in the schema`,
			`{"parts": [{"id": 1}, {"id": "secret"}]}`: `!"/parts/1/id": expected a 32-bit`, strings.Repeat(`{"parts": [`, 1000): "!levels deep"},
	} {
		e := must(NewAvro(schema, nil, ""))
		for payload, want := range cases {
			checkEncoding(t, e, payload, want)
		}
	}
}

func TestWorkIsBounded(t *testing.T) {
	similar := must(NewAvro(`{"type": "record", "name": "A", "fields": [{"name": "n", "type": ["A",
		{"type": "record", "name": "B", "fields": [{"name": "n", "type": ["A", "B", "null"]}]}]}]}`, nil, ""))
	checkEncoding(t, similar, strings.Repeat(`{"n":`, 60)+"1"+strings.Repeat("}", 60), "!too many union branches")

	expanding := must(NewAvro(`{"type": "array", "items": {"type": "record", "name": "A", "fields": [
		{"name": "s", "type": "string", "default": "`+strings.Repeat("x", 1000)+`"}]}}`, nil, ""))
	if _, err := expanding.Append(nil, []byte("["+strings.Repeat("{},", 2000)), testLimit); !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v, want ErrTooLarge before the end of the payload", err)
	}
}

func TestProtobufValues(t *testing.T) {
	const proto3 = `syntax = "proto3"; package shop; `
	for schema, cases := range map[string]map[string]string{
		proto3 + `message M { int64 order_id = 1; optional int32 o = 2; oneof k { bool a = 3; bool b = 4; } repeated int32 r = 5; map<int32, bool> m = 6; }`: {
			`{"orderId": 9007199254740993}`: "00 088180808080808010", `{"order_id": 0, "o": 0, "r": []}`: "00 1000",
			`{"a": null, "b": false}`: "00 2000", `{"a": false, "b": true}`: "!same oneof", `{"order_id": 1, "orderId": 1}`: "!more than once",
			`{"x": 1}`: `!"/x": not in`, `{"r": [0, null]}`: `!"/r/1"`, `{"m": {"1": true, "1.0": true}}`: "!distinct", `{"m": {"x": true}}`: "!32-bit"},
		`syntax = "proto2"; enum E { A = 1; } message M { required E e = 1 [default = A]; repeated int32 r = 2; optional group G = 3 { optional bool b = 4; } }`: {
			`{"e": "A", "r": [1, 2], "g": {"b": true}}`: "00 0801 10011002 1b20011c", `{}`: "!required", `{"e": null}`: "!enum E", `{"e": 2}`: "!enum E"},
		`edition = "2023"; message M { int32 n = 1 [json_name = "count"]; }`: {`{"count": 0}`: "00 0800"},
		proto3 + `message M { repeated TagsEntry tags = 1; message TagsEntry { option map_entry = true; string key = 1; bool value = 2; } }`: {
			`{"tags": {"a": true}}`: "00 0a050a01611001"},
		proto3 + `import "confluent/meta.proto"; import "confluent/type/decimal.proto"; import "google/type/money.proto";
			message M { confluent.type.Decimal d = 1 [(confluent.field_meta) = {params: [{key: "scale", value: "2"}]}]; google.type.Money m = 2; }`: {
			`{"d": -1.28, "m": {"units": 1}}`: "00 0a070a018010031802 12021001"},
		proto3 + `import "google/protobuf/any.proto"; import "google/protobuf/struct.proto";
			message M { google.protobuf.Any a = 1; bool b = 2; google.protobuf.Struct s = 3; }`: {
			`{"a": {"@type": "/shop.M", "b": true}}`: "00 0a0d0a072f73686f702e4d12021001", `{"a": {"@type": "/shop.M", "b": "secret"}}`: `!"/a"`,
			`{"s": {"id": 9007199254740993}}`: "!rounding", `{"s": {"a":` + strings.Repeat("[", 1000): "!levels deep"},
		"CgFhIgMKAU0=": {`{}`: "00"}, // the serialized descriptor of "message M {}"
	} {
		e := must(NewProtobuf(schema, nil, ""))
		for payload, want := range cases {
			checkEncoding(t, e, payload, want)
		}
	}
}

func TestMessageIndexesAndImports(t *testing.T) {
	const schema = `syntax = "proto3"; package shop; import "id.proto";
		message A { message X {} } enum E { Z = 0; } message B { map<string, Id> m = 1; message X {} message Y {} }`
	references := []Source{{"id.proto", `syntax = "proto3"; message Id {}`}}
	for name, want := range map[string]string{"": "00", "A": "00", "A.X": "040000", "shop.B": "0202", "B.Y": "040202"} {
		checkEncoding(t, must(NewProtobuf(schema, references, name)), "{}", want)
	}
	if _, err := NewProtobuf(schema, references, "Id"); err == nil {
		t.Error("an imported message was accepted, although it has no index in the file")
	}
	if _, err := NewProtobuf(schema, nil, ""); !strings.Contains(fmt.Sprint(err), "not a registered reference") {
		t.Errorf("missing import: %v", err)
	}
}

const order = `{"note": "please ring twice", "lines": [{"sku": "8f14e45f", "price": 19.90, "quantity": 2}, ` +
	`{"sku": "6512bd43", "price": 4.50, "quantity": 2}], "total": 123.4500000000000000, "currency": "EUR", "customer": ` +
	`{"id": "customer-345", "email": "c4ca4238a0b9@example.org"}, "order_id": 12345, "placed_at": "2026-11-30T10:00:00Z"}`

func orderEncoders() map[string]*Encoder {
	return map[string]*Encoder{
		"avro": must(NewAvro(`{"type": "record", "name": "Order", "fields": [{"name": "order_id", "type": "long"},
			{"name": "customer", "type": {"type": "record", "name": "Customer", `+
			`"fields": [{"name": "id", "type": "string"}, {"name": "email", "type": ["null", "string"]}]}},
			{"name": "lines", "type": {"type": "array", "items": {"type": "record", "name": "Line", "fields": [
				{"name": "sku", "type": "string"}, {"name": "quantity", "type": "int"}, {"name": "price", "type": `+money+`}]}}},
			{"name": "currency", "type": {"type": "enum", "name": "Currency", "symbols": ["USD", "EUR"]}}, {"name": "total", "type": `+money+`},
			{"name": "placed_at", "type": {"type": "long", "logicalType": "timestamp-micros"}}, {"name": "note", "type": ["null", "string"]}]}`, nil, "")),
		"protobuf": must(NewProtobuf(`syntax = "proto3"; import "google/protobuf/timestamp.proto";
			message Order { int64 order_id = 1; Customer customer = 2; repeated Line lines = 3; Currency currency = 4;
				double total = 5; google.protobuf.Timestamp placed_at = 6; optional string note = 7; }
			message Customer { string id = 1; string email = 2; } enum Currency { USD = 0; EUR = 1; }
			message Line { string sku = 1; int32 quantity = 2; double price = 3; }`, nil, "")),
	}
}

func FuzzOnlyValidJSONIsEncoded(f *testing.F) {
	for i := range order {
		f.Add(order[:i])
		f.Add(order[:i] + order[i+1:])
	}

	encoders := orderEncoders()
	f.Fuzz(func(t *testing.T, payload string) {
		for name, e := range encoders {
			if _, err := e.Append(nil, []byte(payload), testLimit); err == nil && !json.Valid([]byte(payload)) {
				t.Errorf("%s accepted %q", name, payload)
			}
		}
	})
}

func BenchmarkAppend(b *testing.B) {
	for name, e := range orderEncoders() {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			payload := []byte(order)
			out := []byte(nil)
			for b.Loop() {
				out = must(e.Append(out[:0], payload, testLimit))
			}
		})
	}
}
