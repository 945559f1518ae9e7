package importer

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/outbox"
)

const (
	decoding = "transforms=d,r\ntransforms.d.type=" + decodeClass + "\nmessage.prefix.include.list=outbox\n"
	// tableless routes only logical messages.
	tableless = connector + decoding + "table.include.list=\n"
	// onlyMessages is a predicate named p.
	onlyMessages = "predicates.p.type=" + stockTransforms + "predicates.TopicNameMatches\npredicates.p.pattern=library.message\n"
)

// Without a database, the unchecked table is the only reason for which the records might differ.
func TestMessagesTranslated(t *testing.T) {
	for text, want := range map[string]string{
		tableless: "REPLICATION_MESSAGE_PREFIX=outbox OUTBOX_TABLE=public.outbox_messages RELAY_MODE=wal RELAY_AFTER_PUBLISH=keep " +
			"RELAY_KEEP_DEAD_LETTERS=true RELAY_EXISTING_ROWS=skip REPLICATION_SLOT=debezium ROUTER_EXPAND_JSON=true",

		tableless + "transforms.d.fields.null.include=true":              "ROUTER_EXPAND_JSON=nulls",
		tableless + `message.prefix.include.list=^shop\\.out-box[.]v_1$`: "REPLICATION_MESSAGE_PREFIX=shop.out-box.v_1",
		tableless + "message.prefix.exclude.list=audit":                  "REPLICATION_MESSAGE_PREFIX=outbox",
		tableless + onlyMessages + "transforms.d.predicate=p":            "REPLICATION_MESSAGE_PREFIX=outbox",
		connector + decoding + "table.exclude.list=.*":                   "OUTBOX_TABLE=public.outbox_messages",

		connector + decoding + "transforms.r.table.expand.json.payload=true": "OUTBOX_TABLE=public.loans REPLICATION_MESSAGE_PREFIX=outbox " +
			"RELAY_EXISTING_ROWS=publish REPLICATION_SLOT=debezium",
	} {
		r := imported(t, text, "")
		if len(r.problems) != 1 || !strings.Contains(r.problems[0], "CREATE TABLE") || strings.Contains(r.Report(), "#   unsupported") {
			t.Errorf("want only the problem of the table in\n%s", r.Report())
		}
		for line := range strings.FieldsSeq(want) {
			if !strings.Contains(r.Env(), "\n"+line+"\n") {
				t.Errorf("want %s in\n%s", line, r.Env())
			}
		}
	}
}

func TestMessagesReported(t *testing.T) {
	for text, want := range map[string]string{
		tableless + "message.prefix.include.list=":               "reads every prefix",
		tableless + "message.prefix.include.list=a,b":            "not one literal prefix",
		tableless + "message.prefix.include.list=outbox.*":       "not one literal prefix",
		tableless + "message.prefix.include.list=walrelay":       "do not start with walrelay",
		tableless + "message.prefix.include.list=${env:a}":       "contains a placeholder",
		tableless + "plugin.name=decoderbufs":                    "only with pgoutput",
		tableless + "binary.handling.mode=hex":                   "only with bytes",
		tableless + "transforms=r,d":                             "on topic library.message",
		tableless + "transforms=d":                               "on topic library.message",
		tableless + "transforms.r.table.field.event.timestamp=a": "cannot read a timestamp",
		tableless: "also publishes non-transactional messages",

		connector + "message.prefix.include.list=outbox":                                "the topic that ends in .message",
		connector + decoding:                                                            "walrelay has one ROUTER_EXPAND_JSON for both",
		connector + decoding + "table.include.list=public.loans,public.fines":           "the connector captures several",
		tableless + onlyMessages + "transforms.d.predicate=p\ntransforms.d.negate=true": "on topic library.message",

		tableless + "transforms.r.table.fields.additional.placement=a:envelope":                                                   "walrelay appends .Value",
		tableless + "transforms.r.table.fields.additional.placement=a:header\ntransforms.r.table.field.additional.missing=ignore": "writes it as null",
		tableless + "transforms.r.table.field.event.key=id\ntransforms.r.table.fields.additional.placement=a\"b:header,desk:partition": `CREATE TABLE ` +
			`"public"."outbox_messages" ("id" text UNIQUE, "aggregatetype" text, "payload" json, "a""b" text, "desk" integer);`,
	} {
		if r := imported(t, text, ""); r.Identical() || !strings.Contains(r.Report(), want) {
			t.Errorf("want %q in\n%s", want, r.Report())
		}
	}
}

func TestFilteredMessagesAreNotPublished(t *testing.T) {
	r := imported(t, connector+decoding+onlyMessages+"transforms=f,d,r\ntransforms.f.type="+stockTransforms+"Filter\ntransforms.f.predicate=p", "")
	if !r.Identical() || strings.Contains(r.Env(), prefixSetting) {
		t.Errorf("want only the table's rows in\n%s%s", r.Env(), r.Report())
	}
}

func TestMessageColumns(t *testing.T) {
	for _, c := range []struct {
		column          outbox.ColumnDefinition
		converter, want string
	}{
		{outbox.ColumnDefinition{Name: "a", Type: pgtype.TextOID}, withSchema, ""},
		{outbox.ColumnDefinition{Name: "a", Type: pgtype.UUIDOID, NotNull: true}, "json", ""},
		{outbox.ColumnDefinition{Name: "payload", Type: pgtype.JSONBOID}, withSchema, ""},
		{outbox.ColumnDefinition{Name: "payload", Type: pgtype.ByteaOID}, "json", "by its JSON type"},
		{outbox.ColumnDefinition{Name: "a", Type: pgtype.JSONOID}, "json", "by its JSON type"},
		{outbox.ColumnDefinition{Name: "a", Type: pgtype.TimestamptzOID}, "string", "by its JSON type"},
		{outbox.ColumnDefinition{Name: "a", Type: pgtype.Int8OID}, withSchema, "by its JSON type"},
		{outbox.ColumnDefinition{Name: "a", Type: pgtype.TextOID, NotNull: true}, withSchema, "drop NOT NULL"},
		{outbox.ColumnDefinition{Name: "a", Type: pgtype.TextOID, Default: "'b'::text"}, withSchema, "drop the default"},
	} {
		tr := translation{result: &Result{}}
		p := &pipeline{settings: settings{"OUTBOX_COLUMN_PAYLOAD": "payload", "ROUTER_KEY_CONVERTER": c.converter}, messages: &messageInput{}}
		tr.checkMessageColumn(p, &c.column, "ROUTER_KEY_CONVERTER")
		if got := strings.Join(tr.result.problems, "\n"); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%+v with %s: problem %q, want %q", c.column, c.converter, got, c.want)
		}
	}
}
