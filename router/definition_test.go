package router

import (
	"testing"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

func TestKeysFollowColumnDefinitions(t *testing.T) {
	type definition = outbox.ColumnDefinition
	const auto, id, instant = "json-schema-auto", "00000000-0000-4000-8000-000000000001", "1970-01-02 00:00:01.5"
	for _, c := range []struct {
		cfg    Config
		column definition
		text   any
		want   string
	}{
		{Config{KeyConverter: auto}, definition{Type: pgtype.UUIDOID, NotNull: true}, id,
			`{"schema":{"type":"string","optional":false,"name":"io.debezium.data.Uuid","version":1},"payload":"` + id + `"}`},
		{Config{KeyConverter: auto}, definition{Type: pgtype.Int8OID, Default: "nextval('s'::regclass)"}, "7",
			`{"schema":{"type":"int64","optional":true,"default":0},"payload":7}`},
		{Config{KeyConverter: "json-schema"}, definition{Type: pgtype.TextOID, NotNull: true}, "a", `{"schema":{"type":"string","optional":true},"payload":"a"}`},
		{Config{KeyConverter: "json"}, definition{Type: pgtype.Int4OID}, "7", `7`},
		{Config{KeyConverter: "json", LegacyEncoding: true}, definition{Type: pgtype.Int4OID}, "7", `"7"`},
		{Config{KeyConverter: "bytes"}, definition{Type: pgtype.ByteaOID}, `\xfbff`, "\xfb\xff"},
		{Config{BinaryHandling: "base64"}, definition{Type: pgtype.ByteaOID}, `\xfbff`, "+/8="},
		{Config{BinaryHandling: "base64-url-safe"}, definition{Type: pgtype.ByteaOID}, `\xfbff`, "-_8="},
		{Config{BinaryHandling: "hex"}, definition{Type: pgtype.ByteaOID}, `\xfbff`, "fbff"},
		{Config{}, definition{Type: pgtype.TextOID, Default: "'it''s'::text"}, nil, "it's"},
		{Config{KeyConverter: "json"}, definition{Type: pgtype.NumericOID, Modifier: 8<<16 + 2 + 4, Default: "1.5"}, nil, `"AJY="`},
		{Config{DecimalHandling: "double"}, definition{Type: pgtype.NumericOID}, "2.00", "2.0"},
		{Config{}, definition{Type: pgtype.TimestampOID, Modifier: 3}, instant, "86401500"},
		{Config{TimePrecision: "microseconds"}, definition{Type: pgtype.TimestampOID, Modifier: 3}, instant, "86401500000"},
		{Config{TimePrecision: "isostring"}, definition{Type: pgtype.TimestampOID}, instant, "1970-01-02T00:00:01.5Z"},
		{Config{TimePrecision: "connect", KeyConverter: "json"}, definition{Type: pgtype.TimestampOID, Modifier: -1}, instant, "86401500"},
	} {
		c.cfg.Format = formatDebezium
		ev := event()
		ev.AggregateID = column(c.text)
		ev.Definitions = &outbox.Definitions{AggregateID: &c.column}
		var rec Record
		if err := newRouter(t, c.cfg).Route(&ev, &rec); err != nil || string(rec.Key) != c.want {
			t.Errorf("%v in %+v: key %s, error %v; want %s", c.text, c.column, rec.Key, err, c.want)
		}
	}
}

func TestTopicRename(t *testing.T) {
	for rules, want := range map[string]string{
		`outbox[.]event[.](.*)=>a.${1} a[.](.*)=>${1}_v2`: "Loan_v2",
		`event=>partial`: "outbox.event.Loan",
		`outbox.*?=>x`:   "x.event.Loan",
		`.*=>a/b`:        "",
	} {
		ev := event()
		ev.AggregateType = nil
		ev.Definitions = &outbox.Definitions{AggregateType: &outbox.ColumnDefinition{Type: pgtype.TextOID, Default: "'Loan'::text"}}
		var rec Record
		err := newRouter(t, Config{Format: formatDebezium, TopicRename: rules}).Route(&ev, &rec)
		if rec.Topic != want || (err != nil) != (want == "") {
			t.Errorf("%s: topic %q, error %v; want %q", rules, rec.Topic, err, want)
		}
	}
}
