package serde

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
)

func recordOf(name string, fields ...string) string {
	return fmt.Sprintf(`{"type": "record", "name": %q, "fields": [%s]}`, name, strings.Join(fields, ", "))
}

func fieldOf(name, typ string) string { return fmt.Sprintf(`{"name": %q, "type": %s}`, name, typ) }

func defaulted(name, typ, value string) string {
	return fmt.Sprintf(`{"name": %q, "type": %s, "default": %s}`, name, typ, value)
}

const sizeEnum = `{"type": "enum", "name": "Size", "symbols": ["S", "L"]}`

func TestAvroSchemasThatJavaAccepts(t *testing.T) {
	for _, c := range []struct{ schema, payload, want string }{
		{recordOf("Città", fieldOf("名前", `"int"`)), `{"名前": 1}`, "02"},
		{recordOf("my-shop.2026.R", fieldOf("unit-price", `"int"`), fieldOf("next", `["null", "R"]`)),
			`{"unit-price": 1, "next": {"unit-price": 2}}`, "02 02 0400"},
		{`{"type": "enum", "name": "E", "symbols": ["on hold", "1st"], "default": 1}`, `"1st"`, "02"},
		{"/* a */ " + `{"type": "int", "doc": 5, "Type": "string", "size": "big", "logicalType": 1}`, `1`, "02"},
		{recordOf("R", `{"name": "a", "type": "int", "order": "DESCENDING", "aliases": ["b", "x.y"]}`, fieldOf("b", `"int"`)), `{"b": 2, "x.y": 1}`, "0204"},
		{recordOf("R", fieldOf("a", `"Size"`), fieldOf("b", sizeEnum)), `{"a": "L", "b": "S"}`, "0200"},
		{recordOf("R", fieldOf("a", sizeEnum), fieldOf("b", sizeEnum)), `{"a": "L", "b": "S"}`, "0200"},
		{recordOf("R", fieldOf("a", sizeEnum), fieldOf("b", `{"type": "Size"}`)), `{"a": "L", "b": "L"}`, "0202"},
		{recordOf("shop.R", fieldOf("a", `{"type": "fixed", "name": "F", "namespace": "", "size": 1}`), fieldOf("b", `"F"`)), `{"a": "AQ", "b": "Ag"}`, "0102"},
		{recordOf("map", fieldOf("a", `["null", "map"]`)), `{"a": {}}`, "0200"},
		{`{"type": "error", "name": "E", "fields": []}`, `{}`, ""},
		{recordOf("R", fieldOf("a", `[]`)), `{"a": 1}`, "!expected"},

		// A logical type that does not suit the underlying type is ignored.
		{logical("int", "timestamp-millis"), `1.0`, "02"},
		{logical("string", "date"), `"x"`, "0278"},
		{logical("string", "decimal"), `"1"`, "0231"},
		{`{"type": "fixed", "name": "F", "size": 1, "logicalType": "uuid"}`, `"AQ=="`, "01"},
		// The digits of an invalid decimal must not be read as base64.
		{logical("bytes", "decimal"), `"1234"`, "!valid precision"},
		{`{"type": "fixed", "name": "F", "size": 3, "logicalType": "decimal", "precision": 7}`, `"1234"`, "!valid precision"},
		{`{"type": "fixed", "name": "F", "size": 3, "logicalType": "decimal", "precision": 6}`, `"1234"`, "0004d2"},
	} {
		e, err := NewAvro(c.schema, nil, "")
		if err != nil {
			t.Errorf("%s: %v", c.schema, err)
			continue
		}
		checkEncoding(t, e, c.payload, c.want)
	}
}

func TestAvroDefaults(t *testing.T) {
	const invalid = `!"/v": missing, and the schema's default`
	for _, c := range []struct{ typ, value, want string }{
		{`"long"`, `9007199254740993`, "8280808080808020"},
		{`"boolean"`, `true`, "01"},
		{`"float"`, `"1.5"`, "0000c03f"},
		{`"double"`, `"-Infinity"`, "000000000000f0ff"},
		{`"bytes"`, `"\u00ffA"`, "04ff41"},
		{`{"type": "fixed", "name": "F", "size": 2}`, `"é\u0000"`, "e900"},
		{logical("string", "uuid"), `""`, "00"},
		{logical("long", "timestamp-millis"), `1`, "02"},
		{`["null", "string"]`, `"a"`, "020261"},
		{`["double", "int"]`, `2`, "000000000000000040"},
		{`{"type": "array", "items": ["null", "int"]}`, `[1, null]`, "04 0202 00 00"},
		{`{"type": "map", "values": "int"}`, `{"b": 1, "a": 2}`, "04 026202 026104 00"},
		{`{"type": "array", "items": "int"}`, `{}`, "00"},
		{`{"type": "map", "values": "int"}`, `null`, "00"},
		{`[{"type": "map", "values": "int"}, "null"]`, `null`, "02"},
		{recordOf("In", fieldOf("a", `"int"`), defaulted("b", sizeEnum, `"L"`)), `{"a": 2, "unknown": 1}`, "0402"},

		{`"string"`, `null`, invalid},
		{`"int"`, `"0"`, invalid},
		{`"int"`, `2147483648`, invalid},
		{`"boolean"`, `"false"`, invalid},
		{`"bytes"`, `"€"`, invalid},
		{money, `0`, invalid},
		{sizeEnum, `"XL"`, invalid},
		{`{"type": "fixed", "name": "F", "size": 2}`, `"a"`, invalid},
		{`{"type": "array", "items": "int"}`, `{"a": 1}`, invalid},
		{recordOf("In", fieldOf("a", `"int"`)), `{}`, invalid},
		{`"R"`, `{}`, invalid},
		{`["long", "null"]`, `"null"`, "02"},
	} {
		t.Run(c.value, func(t *testing.T) {
			checkEncoding(t, must(NewAvro(recordOf("R", defaulted("v", c.typ, c.value)), nil, "")), `{}`, c.want)
		})
	}
	checkEncoding(t, must(NewAvro(recordOf("R", defaulted("v", `"string"`, `null`)), nil, "")), `{"v": "a"}`, "0261")
}

func TestAvroDefaultsAreBounded(t *testing.T) {
	schema := recordOf("R0", defaulted("a", `"int"`, "1"))
	for i := range 60 {
		schema = recordOf(fmt.Sprint("R", i+1), defaulted("a", schema, "{}"), defaulted("b", fmt.Sprintf(`"R%d"`, i), "{}"))
	}
	if _, err := NewAvro(schema, nil, ""); !errors.Is(err, errDefaultsTooLarge) {
		t.Errorf("got %v, want %v", err, errDefaultsTooLarge)
	}
}

func TestAvroSchemasWithoutOneEncodingAreRejected(t *testing.T) {
	for _, c := range []struct{ schema, want string }{
		{`{"type": "int"`, "unexpected EOF"},
		{`5`, "a type is missing"},
		{`{"type": "array"}`, "a type is missing"},
		{`["null", "Lost"]`, `"Lost" is not defined`},
		{`["int", ["long"]]`, "another union"},
		{`["int", "int"]`, `"int" twice`},
		{`{"type": "record", "fields": []}`, "has no name"},
		{`{"type": "record", "name": "R"}`, "not a list"},
		{`{"type": "fixed", "name": "F"}`, "size is missing"},
		{`{"type": "enum", "name": "E", "symbols": ["A", "A"]}`, "distinct"},
		{recordOf("R", fieldOf("a", `"int"`), fieldOf("a", `"int"`)), "an earlier field"},
		{recordOf("R", fieldOf("a", sizeEnum), fieldOf("b", strings.Replace(sizeEnum, `"S"`, `"M"`, 1))), "two different definitions"},
	} {
		if _, err := NewAvro(c.schema, nil, ""); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: %v, want %q", c.schema, err, c.want)
		}
	}
}

func TestAvroReferencesMayRepeatADefinition(t *testing.T) {
	shared := recordOf("Shared", defaulted("n", `{"type": "array", "items": "int"}`, `[1]`))
	references := []Source{{"A", recordOf("A", fieldOf("s", shared))}, {"B", recordOf("B", fieldOf("t", strings.Replace(shared, "[1]", "[ 1 ]", 1)))}}
	checkEncoding(t, must(NewAvro(`["A", "B"]`, references, "")), `{"t": {}}`, "02 020200")
}

func TestUnionPrefersAnExactMatch(t *testing.T) {
	id := fieldOf("id", `"int"`)
	note := defaulted("note", `"int"`, "7")
	nested := func(name string, fields ...string) string { return fieldOf("in", recordOf(name, fields...)) }
	for _, c := range []struct {
		branches      []string
		payload, want string
	}{
		{[]string{recordOf("A", id, note), recordOf("B", id)}, `{"id": 1}`, "02 02"},
		{[]string{recordOf("A", id, note), recordOf("B", id)}, `{"id": 1, "note": 2}`, "00 0204"},
		{[]string{recordOf("A", id, fieldOf("n", `["null", "int"]`)), recordOf("B", note), recordOf("C", id), recordOf("D", id)}, `{"id": 1}`, "04 02"},
		{[]string{recordOf("A", note), recordOf("B")}, `[]`, "02"},
		{[]string{recordOf("A", nested("X", id, note)), recordOf("B", nested("Y", id))}, `{"in": {"id": 1}}`, "02 02"},
		{[]string{recordOf("A", nested("X", id, note), note), recordOf("B", fieldOf("in", `"X"`))}, `{"in": {"id": 1}}`, "02 020e"},
		// Without an exact match the first record wins, even over a map.
		{[]string{recordOf("A", id, note, defaulted("n", `"int"`, "0")), recordOf("B", id, note)}, `{"id": 1}`, "00 020e00"},
		{[]string{`{"type": "map", "values": "int"}`, recordOf("A", id, note)}, `{"id": 1}`, "02 020e"},
		{[]string{recordOf("A", id, note), recordOf("B", id)}, `{"A": {"id": 1}}`, "00 020e"},
		{[]string{`{"type": "map", "values": "int"}`, `{"type": "array", "items": "int"}`}, `[]`, "02 00"},
	} {
		union := "[" + strings.Join(c.branches, ", ") + "]"
		checkEncoding(t, must(NewAvro(union, nil, "")), c.payload, c.want)
		// The choice must not disturb the surrounding values.
		list := must(NewAvro(`{"type": "array", "items": `+union+`}`, nil, ""))
		checkEncoding(t, list, "["+c.payload+", "+c.payload+"]", "04"+c.want+c.want+"00")
	}
}

func TestUnionTrialsDoNotCountTowardsTheLimit(t *testing.T) {
	text := fieldOf("s", `"string"`)
	e := must(NewAvro("["+recordOf("A", text, defaulted("n", `"int"`, "0"))+","+recordOf("B", text)+"]", nil, ""))
	if got, err := e.Append(nil, []byte(`{"s": "0123456789"}`), 13); err != nil || got[0] != 2 {
		t.Errorf("got %x, %v; want branch B", got, err)
	}
}

func FuzzAvroSchema(f *testing.F) {
	f.Add(recordOf("a.R", defaulted("v", `["null", "R", `+money+`, `+sizeEnum+`]`, `{}`), fieldOf("t", logical("int", "date"))), `{"t": [2026, 1, 31]}`)
	f.Fuzz(func(t *testing.T, schema, payload string) {
		e, err := NewAvro(schema, nil, "")
		if err != nil {
			return
		}
		if _, err := e.Append(nil, []byte(payload), testLimit); err == nil && !json.Valid([]byte(payload)) {
			t.Errorf("%s accepted %q", schema, payload)
		}
	})
}
