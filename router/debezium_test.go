package router

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

func TestConnectValues(t *testing.T) {
	for _, c := range []struct {
		text   any
		oid    uint32
		json   string
		header string // the expected header value, if it differs from json
	}{
		{nil, pgtype.Int4OID, "null", ""},
		{"t", pgtype.BoolOID, "true", ""},
		{"f", pgtype.BoolOID, "false", ""},
		{"-9007199254740993", pgtype.Int8OID, "-9007199254740993", ""},
		{"1e+20", pgtype.Float8OID, "1.0E20", ""},
		{"100", pgtype.Float8OID, "100.0", ""},
		{"0.0001", pgtype.Float8OID, "1.0E-4", ""},
		{"1.23456e+07", pgtype.Float4OID, "1.23456E7", ""},
		{"NaN", pgtype.Float8OID, `"NaN"`, "NaN"},
		{"12.340", pgtype.NumericOID, `{"scale":2,"value":"BNI="}`, ""},
		{"-129", pgtype.NumericOID, `{"scale":0,"value":"/38="}`, ""},
		{"-128", pgtype.NumericOID, `{"scale":0,"value":"gA=="}`, ""},
		{"200.00", pgtype.NumericOID, `{"scale":0,"value":"AMg="}`, ""},
		{"0", pgtype.NumericOID, `{"scale":0,"value":"AA=="}`, ""},
		{"2026-11-30", pgtype.DateOID, "20787", ""},
		{"1969-12-31", pgtype.DateOID, "-1", ""},
		{"12:00:00.5", pgtype.TimeOID, "43200500000", ""},
		{"2026-11-30 12:00:00.123456", pgtype.TimestampOID, "1796040000123456", ""},
		{"infinity", pgtype.TimestampOID, `"infinity"`, "infinity"},
		{"2026-11-30 12:00:00+02", pgtype.TimestamptzOID, `"2026-11-30T10:00:00.000000Z"`, "2026-11-30T10:00:00.000000Z"},
		{`\x00ff`, pgtype.ByteaOID, `"AP8="`, "AP8="},
		{`{a,"b \"c\", d",NULL,"NULL",""}`, pgtype.TextArrayOID, `["a","b \"c\", d",null,"NULL",""]`, ""},
		{"{{1,2},{3,4}}", pgtype.Int4ArrayOID, "[[1,2],[3,4]]", ""},
		{"{}", pgtype.Int4ArrayOID, "[]", ""},
		{"a\"b\\ \t\x01 ü 😀 \xff", pgtype.TextOID, `"a\"b\\ \t\u0001 ü \uD83D\uDE00 ` + "\uFFFD\"", "a\"b\\ \t\x01 ü 😀 \xff"},
		{`{"a": 1}`, pgtype.JSONBOID, `"{\"a\": 1}"`, `{"a": 1}`},
		{"mood", 16_500, `"mood"`, "mood"},
	} {
		v := value{text: column(c.text), oid: c.oid}
		if got := string(v.appendJSON(nil)); got != c.json {
			t.Errorf("%v of type %d is %s in JSON, want %s", c.text, c.oid, got, c.json)
		}

		want := c.json
		if c.header != "" {
			want = c.header
		}
		if got := new(Record).convert(headerConverter, v); c.text != nil && string(got) != want {
			t.Errorf("%v of type %d is %s as a header, want %s", c.text, c.oid, got, want)
		}
	}
}

func TestExpansion(t *testing.T) {
	for _, c := range []struct{ payload, want, nulls string }{
		{`{"a": 1, "b": null, "c": [], "d": {}}`, `{"a":1,"d":{}}`, `{"a":1,"b":null,"d":{}}`},
		{`{"n": 1.50, "e": 1E3, "z": -0, "ten": 10, "l": 3000000000}`, `{"n":1.5,"e":1000.0,"z":0,"ten":10,"l":3000000000}`, ""},
		{`{"s": "\u00e9\/\ud83d\ude00"}`, `{"s":"é/\uD83D\uDE00"}`, ""},
		{`{"a": [1, null, 2]}`, `{"a":[1,null,2]}`, ""},
		{`{"a": [{"x": 1}, {"y": "2", "x": 3}, null]}`, `{"a":[{"x":1,"y":null},{"x":3,"y":"2"},null]}`, ""},
		{`{"a": [{"x": [{"p": 1}]}, {"x": [{"q": 2}]}]}`, `{"a":[{"x":[{"p":1,"q":null}]},{"x":[{"p":null,"q":2}]}]}`, ""},
		{`{"a": [[{"x": 1}], [{"x": 2, "y": "z"}]]}`, `{"a":[[{"x":1,"y":null}],[{"x":2,"y":"z"}]]}`, ""},
		{`{"a": [[], [1], [null]]}`, `{"a":[[],[1],[null]]}`, ""},
		{`{"a": 1, "b": 2, "a": "last"}`, `{"a":"last","b":2}`, ""},
		// A payload without an inferable schema stays a string.
		{`{"a": [1, "b"]}`, `"{\"a\": [1, \"b\"]}"`, ""},
		{`{"a": [null]}`, `"{\"a\": [null]}"`, `{"a":[null]}`},
		{`{"a": [1, 1.5]}`, `"{\"a\": [1, 1.5]}"`, ""},
		{`{"a": [[], []]}`, `"{\"a\": [[], []]}"`, ""},
		{`[]`, `"[]"`, ""},
		{`{"a": 1`, `"{\"a\": 1"`, ""},
		{` {}`, `" {}"`, ""},
		{`7`, `"7"`, ""},
		{`[1, {"a": null}]`, `"[1, {\"a\": null}]"`, ""},
		// A payload that contradicts its schema is published with all its content. Debezium publishes a string.
		{`{"a": [{"price": 10}, {"price": 10.5}]}`, `{"a":[{"price":10},{"price":10.5}]}`, ""},
		{`{"a": [[{"x": 1}], [{"y": [1, "b"]}]]}`, `{"a":[[{"x":1}],[{"y":[1,"b"]}]]}`, ""},
		{`[{"a": null}]`, `[{"a":null}]`, ""},
		{`{"big": 12345678901234567890, "n": 1.50}`, `{"big":12345678901234567890,"n":1.50}`, ""},
		{`{"a": [[1], ["b"]]}`, `{"a":[[1],["b"]]}`, ""},
	} {
		for _, nulls := range []string{"true", "nulls"} {
			want := c.want
			if nulls == "nulls" && c.nulls != "" {
				want = c.nulls
			}

			r := newRouter(t, Config{Format: formatDebezium, ValueConverter: "json", ExpandJSON: nulls})
			ev := event()
			ev.Payload = []byte(c.payload)
			ev.PayloadType = pgtype.JSONOID
			var rec Record
			if err := r.Route(&ev, &rec); err != nil || string(rec.Value) != want {
				t.Errorf("%s, %s: %s, error %v; want %s", c.payload, nulls, rec.Value, err, want)
			}
		}
	}
}

// Merging the fields of unrelated objects must not multiply the payload's size.
func TestExpansionIsBounded(t *testing.T) {
	r := newRouter(t, Config{Format: formatDebezium, ValueConverter: "json", ExpandJSON: "true"})
	var b strings.Builder
	b.WriteString(`{"a":[`)

	for i := range 20_000 {
		if i > 0 {
			b.WriteByte(',')
		}
		b.WriteString(`{"` + strings.Repeat("k", i%50) + string(rune('A'+i%26)) + strings.Repeat("x", i%31) + `":1}`)
	}

	b.WriteString("]}")
	var wide strings.Builder
	for i := range 1000 {
		fmt.Fprintf(&wide, `"k%d":1,`, i)
	}

	for _, payload := range []string{b.String(), `{"a":[{` + wide.String() + `"z":1}` + strings.Repeat(",{}", 1000) + "]}"} {
		ev := event()
		ev.Payload = []byte(payload)
		ev.PayloadType = pgtype.JSONBOID
		var rec Record
		if err := r.Route(&ev, &rec); err != nil || len(rec.Value) > 2*len(ev.Payload) || !json.Valid(rec.Value) {
			t.Errorf("a payload of %d bytes became one of %d, error %v", len(ev.Payload), len(rec.Value), err)
		}
	}
}

func TestTrace(t *testing.T) {
	r := newRouter(t, Config{Format: formatDebezium})
	ev := event()
	ev.Columns = values("#created by the tracer\n ! and more\n\ntraceparent=00-11-22-01\r\ntracestate = a\\=1,b\\:2\nbaggage=x")
	var rec Record
	if err := r.Route(&ev, &rec); err != nil {
		t.Fatal(err)
	}

	want := "topic outbox.event.Order\nkey   \"4711\"\nvalue \"{\\\"total\\\": 1.10}\"\n" +
		"      id: \"01937abc-0000-7000-8000-00000000002a\"\n      traceparent: \"00-11-22-01\"\n      tracestate: \"a=1,b:2\"\n"
	if got := printed(&rec); got != want {
		t.Errorf("record\n%s\nwant\n%s", got, want)
	}
	if err := r.Missing(traceColumn); err != nil {
		t.Errorf("a table may be without the column: %v", err)
	}

	ev.Columns = nil
	if err := r.Route(&ev, &rec); err != nil || len(rec.Headers) != 1 {
		t.Errorf("without the column: %v, %d headers", err, len(rec.Headers))
	}
}

func TestEnvelopeAndConverters(t *testing.T) {
	for _, c := range []struct {
		value, expand, want string
	}{
		{"json", "", `{"payload":"{\"a\": 1}","kind":"x","n":null}`},
		{"json", "true", `{"payload":{"a":1},"kind":"x","n":null}`},
		{"string", "", `Struct{payload={"a": 1},kind=x}`},
		{"string", "true", `Struct{payload=Struct{a=1},kind=x}`},
		{"json-schema", "true", `{"schema":{"type":"struct","fields":[{"type":"struct","fields":[{"type":"int32",` +
			`"optional":true,"field":"a"}],"optional":true,"name":"payload","field":"payload"},` +
			`{"type":"string","optional":true,"field":"kind"},{"type":"int32","optional":true,"field":"n"}],` +
			`"optional":false,"name":"Order.Value"},"payload":{"payload":{"a":1},"kind":"x","n":null}}`},
	} {
		r := newRouter(t, Config{
			Format:         formatDebezium,
			KeyConverter:   "json",
			ValueConverter: c.value,
			ExpandJSON:     c.expand,
			Envelope:       "kind,n={number}",
			Headers:        "number",
		})

		ev := event()
		ev.Payload = []byte(`{"a": 1}`)
		ev.PayloadType = pgtype.JSONBOID
		ev.Columns = []outbox.Value{{Type: pgtype.Int4OID}, {Text: []byte("x"), Type: pgtype.TextOID}} // the columns number and kind
		var rec Record
		if err := r.Route(&ev, &rec); err != nil || string(rec.Value) != c.want || string(rec.Key) != `"4711"` {
			t.Errorf("%s, expand %s: error %v, key %s\n%s, want\n%s", c.value, c.expand, err, rec.Key, rec.Value, c.want)
		}
		if h := rec.Headers[1]; h.Key != "number" || h.Value != nil {
			t.Errorf("header %+v, want number without a value", h)
		}
	}
}

func TestTopicRegex(t *testing.T) {
	r := newRouter(t, Config{Format: formatDebezium, TopicRegex: `com[.]acme[.](?<name>\w+)([.]\w+)?`, Topic: "events.{name}{2}"})
	for _, c := range []struct{ aggregate, want string }{
		{"com.acme.Order.v1", "events.Order.v1"}, {"Order", "Order"}, {"a com.acme.Order", ""}, {"com.acme.Order", "events.Order"},
	} {
		ev := event()
		ev.AggregateType = []byte(c.aggregate)
		var rec Record
		if err := r.Route(&ev, &rec); rec.Topic != c.want || (err != nil) != (c.want == "") {
			t.Errorf("%s: topic %q, error %v; want %q", c.aggregate, rec.Topic, err, c.want)
		}
	}
}

func TestValidateDebezium(t *testing.T) {
	for _, c := range []struct {
		env  map[string]string
		want string
	}{
		{map[string]string{"ROUTER_EXPAND_JSON": "true"}, "ROUTER_EXPAND_JSON requires ROUTER_FORMAT=debezium"},
		{map[string]string{"ROUTER_FORMAT": "debezium", "ROUTER_VALUE_CONVERTER": "avro"}, `ROUTER_VALUE_CONVERTER: "avro" is unknown: use one of`},
		{map[string]string{"ROUTER_FORMAT": "debezium", "ROUTER_EXPAND_JSON": "yes"}, `ROUTER_EXPAND_JSON: "yes" is unknown`},
		{map[string]string{"ROUTER_FORMAT": "debezium", "ROUTER_VALUE_CONVERTER": "bytes", "ROUTER_ENVELOPE": "a"},
			"ROUTER_ENVELOPE puts the payload into an object"},
		{map[string]string{"ROUTER_TOPIC_REGEX": "a("}, "ROUTER_TOPIC_REGEX: error parsing regexp"},
		{map[string]string{"ROUTER_TOPIC_REGEX": "a)(b"}, "ROUTER_TOPIC_REGEX: error parsing regexp"},
	} {
		cfg := fromEnv(t, c.env)
		errs := cfg.Validate()
		if len(errs) != 1 || !strings.Contains(errs[0].Error(), c.want) {
			t.Errorf("%v: errors %v, want %q", c.env, errs, c.want)
		}
	}
}

// FuzzExpand checks that the JSON converters produce valid JSON for any payload.
func FuzzExpand(f *testing.F) {
	f.Add([]byte(`{"a": [{"x": 1}, {"y": [null, {"z": 1e400}]}], "b": "\ud800", "b": -0}`))
	f.Add([]byte(`[[{}],[{"a":[]}]]`))
	f.Fuzz(func(t *testing.T, payload []byte) {
		for _, value := range []string{"json", "json-schema", "string"} {
			r := newRouter(t, Config{Format: formatDebezium, ValueConverter: value, ExpandJSON: "nulls"})
			ev := event()
			ev.Payload = payload
			ev.PayloadType = pgtype.JSONOID
			var rec Record
			if err := r.Route(&ev, &rec); err != nil {
				t.Fatal(err)
			}
			if value != "string" && payload != nil && !json.Valid(rec.Value) {
				t.Fatalf("%s: %q became %q", value, payload, rec.Value)
			}
		}
	})
}

// The schema is part of the key's bytes, so it affects the partition.
func TestNotNullKeySchema(t *testing.T) {
	for converter, want := range map[string]string{
		"json-schema":          `{"schema":{"type":"string","optional":true},"payload":"4711"}`,
		"json-schema-not-null": `{"schema":{"type":"string","optional":false},"payload":"4711"}`,
	} {
		r := newRouter(t, Config{Format: formatDebezium, KeyConverter: converter, ValueConverter: converter})
		ev := event()
		ev.PayloadType = pgtype.JSONBOID
		var rec Record
		if err := r.Route(&ev, &rec); err != nil || string(rec.Key) != want || !json.Valid(rec.Value) {
			t.Errorf("%s: key %s, value %s, error %v", converter, rec.Key, rec.Value, err)
		}
	}
}
