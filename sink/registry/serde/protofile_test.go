package serde

import (
	"fmt"
	"strings"
	"testing"
)

func TestProtobufSchemasThatConfluentAccepts(t *testing.T) {
	references := []Source{
		{"id.proto", `syntax = "proto3"; package ids; message Other {} message Id { int32 n = 1 [(confluent.field_meta).tags = "PII"]; }`},
	}
	for _, c := range []struct{ schema, record, payload, want string }{
		{`option (confluent.file_meta) = {doc: "d"}; message M { option (confluent.message_meta) = {rules: [{name: "r", future: 1}]};
			E e = 1 [(confluent.field_meta) = {tags: ["PII"]}, json_name = "x"]; repeated int32 r = 2 [packed = false, (a.b).c = 1];
			oneof o { option (required) = true; bool b = 3; } }
			enum E { option (confluent.enum_meta) = {}; A = 0; B = 1 [(confluent.enum_value_meta) = {}]; }`, "", `{"x": "B", "r": [1]}`, "00 0801 1001"},
		{`import "buf/validate/validate.proto"; option unknown = 1; message M { int32 n = 1 [(buf.validate.field).int32.gt = 0]; }
			service S { rpc Get(M) returns (M) { option (google.api.http) = {get: "/m"}; } }`, "", `{"n": 1}`, "00 0801"},
		{`import "google/protobuf/descriptor.proto"; extend google.protobuf.FieldOptions { bool pii = 50000; }
			message M { int32 n = 1 [(pii) = "yes"]; }`, "", `{"n": 1}`, "00 0801"},
		{`message M { google.protobuf.Timestamp t = 1; google.type.Month m = 2; ids.Id id = 3; }`, "",
			`{"t": "1970-01-01 00:00:01+00", "m": "MAY", "id": {"n": 1}}`, "00 0a020801 1005 1a020801"},
		{`enum A { UNKNOWN = 0; ON = 1; } enum B { OFF = 0; UNKNOWN = 1; ON = 2; } message M { A a = 1; B b = 2; }`, "",
			`{"a": "ON", "b": "ON"}`, "00 0801 1002"},
		{`enum E { FIRST = 1; } message M { E e = 1; int32 a_b = 2; int32 aB = 3; }`, "", `{"e": "FIRST", "aB": 1, "a_b": 2}`, "00 0801 1002 1801"},
		{`import public "id.proto";`, "Id", `{"n": 1}`, "0202 0801"},

		{`import "google/protobuf/struct.proto"; message M { map<string, int32> m = 1; M child = 2; google.protobuf.Struct s = 3; bytes b = 4; }`, "",
			`{"m": [], "child": [], "s": [], "b": "\\xff"}`, "00 1200 1a00 2201ff"},
		{`message M { google.type.Date d = 1; google.type.TimeOfDay t = 2; google.type.Decimal n = 3; }`, "",
			`{"d": "2026-03-15", "t": [9, 30], "n": 1.50}`, "00 0a0708ea0f1003180f 12040809101e 1a060a04312e3530"},
		{`message M { google.type.Date d = 1; google.type.Decimal n = 3; }`, "", `{"d": {"month": 3}, "n": {"value": "1"}}`, "00 0a021003 1a030a0131"},
		{`message M { google.protobuf.Timestamp t = 1; }`, "", `{"t": 1773576000}`, "!RFC 3339"},
	} {
		e, err := NewProtobuf(`syntax = "proto3"; `+c.schema, references, c.record)
		if err != nil {
			t.Errorf("%s: %v", c.schema, err)
			continue
		}
		checkEncoding(t, e, c.payload, c.want)
	}
}

func TestEveryImportThatConfluentBuildsIn(t *testing.T) {
	for directory, files := range map[string]string{
		"confluent":      "meta:Meta",
		"confluent/type": "decimal:Decimal variant:Variant",
		"google/type": `calendar_period:CalendarPeriod color:Color date:Date datetime:DateTime dayofweek:DayOfWeek decimal:Decimal expr:Expr
			fraction:Fraction interval:Interval latlng:LatLng money:Money month:Month phone_number:PhoneNumber postal_address:PostalAddress
			quaternion:Quaternion timeofday:TimeOfDay`,
		"google/protobuf": `any:Any api:Api descriptor:FileDescriptorProto duration:Duration empty:Empty field_mask:FieldMask
			source_context:SourceContext struct:Struct timestamp:Timestamp type:Type wrappers:BoolValue`,
	} {
		for item := range strings.FieldsSeq(files) {
			file, typ, _ := strings.Cut(item, ":")
			pkg := strings.ReplaceAll(directory, "/", ".")
			schema := fmt.Sprintf(`syntax = "proto3"; import "%s/%s.proto"; message M { %s.%s v = 1; }`, directory, file, pkg, typ)
			if _, err := NewProtobuf(schema, nil, ""); err != nil {
				t.Errorf("%s: %v", schema, err)
			}
		}
	}
}

func TestProtobufSchemasWithoutOneEncodingAreRejected(t *testing.T) {
	references := []Source{{"loop.proto", `import "loop.proto";`}}
	for schema, want := range map[string]string{
		`message M { int32 a = 1; int32 b = 1; }`: "that of another field",
		`message M { int32 a = 0; }`:              "number",
		`message M { Lost a = 1; }`:               "unknown type Lost",
		`import "loop.proto"; message M {}`:       "imports itself",
		`message M { repeated AEntry a = 1; message AEntry { option map_entry = true; } }`: "no key",
	} {
		if _, err := NewProtobuf(`syntax = "proto3"; `+schema, references, ""); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", schema, err, want)
		}
	}
}
