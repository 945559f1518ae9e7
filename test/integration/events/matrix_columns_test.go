package events

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// column is a column of a generated outbox, with the values that its rows take in turn.
type column struct {
	name, typ string
	values    []string
}

// null stands for NULL among the values of a column.
const null = "<null>"

// rowsPerPath is at least the number of values of any column, so that each value occurs.
const rowsPerPath = 6

const userTypes = `CREATE TYPE mood AS ENUM ('sad', 'ok'); CREATE TYPE pair AS (a int, b text);
	CREATE DOMAIN code AS char(6); CREATE DOMAIN flag AS boolean; CREATE DOMAIN amount AS numeric(14, 0); CREATE DOMAIN day AS date;
	CREATE DOMAIN numbers AS int[]; CREATE DOMAIN feeling AS mood;
	CREATE DOMAIN bytes AS bytea; CREATE DOMAIN blob AS bytes;
	CREATE DOMAIN number AS bigint; CREATE DOMAIN serial_number AS number;
	CREATE DOMAIN local_time AS timestamp; CREATE DOMAIN event_time AS local_time`

// oddJSON is accepted by the type json. jsonb would rewrite or reject each value.
var oddJSON = []string{
	`{ "key" :  1.50 ,"body": [ 1,  2 ] }`,
	`{"key": "first", "key": "last", "body": {"b": 1, "a": 2, "b": 3}}`,
	`{"key": "a", "other": "\u0000", "body": "\u0000"}`,
	`{"key": "a\u0000b", "body": "\ud800"}`,
	"{\n\t\"key\": {\"b\":1,  \"a\":1e2}, \"body\": null\r\n} ",
	`{"key": "gr\u00f6ße \"\\\/"}`,
}

var plainJSON = []string{`{"key": "a", "body": {"n": 1.0}}`, `{"key": 7, "body": "text"}`, `{"key": true}`, `{"key": ""}`, `{"key": [1, "é"], "body": []}`}

// everyType has a column of each type. Every generated outbox publishes all of them in ROUTER_HEADERS.
var everyType = []column{
	{"ctext", "text", []string{"", " a\tb\n", `größe 'q' "\`, "NULL", null}},
	{"cchar", "char(6)", []string{"42", "", "sixsix", null}},
	{"cvarchar", "varchar(8)", []string{"a  ", null}},
	{"cbool", "boolean", []string{"true", "false", null}},
	{"cint", "integer", []string{"0", "-2147483648", null}},
	{"cnumeric", "numeric", []string{"1.500", "-1e-20", "123456789012345678901234567890", "NaN", null}},
	{"cdecimal", "numeric(8, 2)", []string{"1.5", "0", null}},
	{"cfloat", "double precision", []string{"0.30000000000000004", "1e300", "-0", "-Infinity", "NaN", null}},
	{"creal", "real", []string{"0.1", "16777216", null}},
	{"ctimestamp", "timestamp", []string{"2026-03-29 02:30:00.123456", "1969-12-31 23:59:59", "infinity", null}},
	{"cmillis", "timestamp(3)", []string{"2026-01-02 03:04:05.6", null}},
	{"czoned", "timestamptz", []string{"2026-01-02 03:04:05.678+05:30", "0044-03-15 12:00:00+00 BC", "-infinity", null}},
	{"cdate", "date", []string{"2026-01-02", "infinity", null}},
	{"ctime", "time", []string{"03:04:05.5", "24:00:00", null}},
	{"cinterval", "interval", []string{"1 year 2 months -3 days 04:05:06.7", "-1 day", "0", null}},
	{"cbytea", "bytea", []string{`\x00ff5c27`, `\x`, null}},
	{"cuuid", "uuid", []string{"A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11", null}},
	{"cints", "integer[]", []string{"{1,NULL,3}", "{}", "[2:3]={1,2}", "{{1,2},{3,4}}", null}},
	{"ctexts", "text[]", []string{`{"a,b","","NULL",NULL,"\"\\"}`, null}},
	{"cchars", "char(3)[]", []string{"{a,bc}", null}},
	{"cmoods", "mood[]", []string{"{sad,ok}", null}},
	{"cenum", "mood", []string{"sad", "ok", null}},
	{"cpair", "pair", []string{`(1,"a b")`, "(,)", null}},
	{"ccode", "code", []string{"42", null}},
	{"cflag", "flag", []string{"true", "false", null}},
	{"camount", "amount", []string{"12", null}},
	{"cday", "day", []string{"2026-01-02", null}},
	{"cnumbers", "numbers", []string{"{1,2}", null}},
	{"cfeeling", "feeling", []string{"ok", null}},
	{"cblob", "blob", []string{`\x00ff`, null}},
	{"cserial", "serial_number", []string{"7", null}},
	{"cjson", "json", oddJSON},
	{"cscalar", "json", []string{"null", `"text"`, " 1.0 ", null}},
	{"cjsonb", "jsonb", append([]string{"null"}, plainJSON...)},
	{"cinet", "inet", []string{"192.0.2.1", "192.0.2.1/24", "2001:db8::1", null}},
	{"cmoney", "money", []string{"1234.5", "-1", null}},
	{"cbits", "bit(3)", []string{"101", null}},
}

// mapping is one way to supply a part of the record.
type mapping struct {
	settings []string // NAME=value
	columns  []column
}

func set(settings ...string) mapping { return mapping{settings: settings} }

func (m mapping) with(name, typ string, values ...string) mapping {
	m.columns = append(m.columns, column{name, typ, values})
	return m
}

func typed(name, typ string, values ...string) mapping { return set().with(name, typ, values...) }

// mappings returns the alternatives for each part of the record. All of them can be published.
func mappings(service string, now time.Time) [][]mapping {
	var all []string
	for _, c := range everyType {
		all = append(all, c.name)
	}

	fields := strings.Join(all, ",") + ",jsonkey={cjson.key},jsonbkey={cjsonb.key},joined={cchar}/{cbool}/{cinet}"
	debezium := func(more ...string) mapping {
		return set(append(more, "ROUTER_FORMAT=debezium", "ROUTER_HEADERS="+fields)...)
	}

	// Old enough to differ from the time of publication in every time zone, and within Kafka's retention.
	past := now.Add(-48 * time.Hour).UTC()
	local := past.Format("2006-01-02 15:04:05.000000")
	millis := fmt.Sprint(past.UnixMilli())
	byType := "ROUTER_TOPIC={service}.{aggregate}"
	return [][]mapping{{
		set("ROUTER_FORMAT=native", "ROUTER_HEADERS="+fields),
		set("ROUTER_FORMAT=cloudevents", "ROUTER_HEADERS="+fields),
		set("ROUTER_FORMAT=cloudevents-json", "ROUTER_HEADERS="+fields),
		debezium(),
		debezium("ROUTER_ENVELOPE="+fields, "ROUTER_KEY_CONVERTER=json-schema-auto", "ROUTER_VALUE_CONVERTER=json-schema-auto", "ROUTER_EXPAND_JSON=true"),
		debezium("ROUTER_ENVELOPE="+fields, "ROUTER_KEY_CONVERTER=json", "ROUTER_VALUE_CONVERTER=json-schema", "ROUTER_LEGACY_ENCODING=true"),
		debezium("ROUTER_HEADER_CONVERTER=json", "ROUTER_BINARY_HANDLING=hex", "ROUTER_DECIMAL_HANDLING=string", "ROUTER_TIME_PRECISION=isostring"),
	}, {
		typed("aggregate_id", "text", "a", "", "a ", "größe"),
		typed("aggregate_id", "char(6)", "42", "sixsix", "4 2"),
		typed("aggregate_id", "code", "42", "7"),
		typed("aggregate_id", "uuid", "A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11"),
		typed("aggregate_id", "serial_number", "42", "-1"),
		typed("aggregate_id", "bytea", `\x00ff`, `\x41`),
		typed("aggregate_id", "mood", "sad", "ok"),
		set("OUTBOX_COLUMN_AGGREGATE_ID=subject.key").with("subject", "json", oddJSON...),
		set("OUTBOX_COLUMN_AGGREGATE_ID=subject.key").with("subject", "jsonb", plainJSON...),
	}, {
		set(),
		typed("partition_key", "char(4)", "k", "", null),
		typed("partition_key", "integer", "1", null),
		typed("partition_key", "bytea", `\x610062`, `\x5c5c`, `\x5c783431`, `\xfffe`, `\x`, null),
		set("OUTBOX_COLUMN_PARTITION_KEY=ordering.key").with("ordering", "text", oddJSON...),
	}, {
		typed("payload", "jsonb", append([]string{null}, plainJSON...)...),
		typed("payload", "json", oddJSON...),
		typed("payload", "text", "", " not JSON\n", `{ "a":1 }`, null),
		typed("payload", "char(12)", "padded", "{}"),
		typed("payload", "bytea", `\x00ff5c`, `\x`, `\x7b7d`, null),
		typed("payload", "blob", `\x00ff5c`, null),
		set("OUTBOX_COLUMN_PAYLOAD=message.body").with("message", "json", oddJSON...),
	}, {
		set(),
		typed("headers", "jsonb", `{"b": "1", "a": {"n": 1.0}, "none": null}`, "{}", "null", null),
		typed("headers", "json", oddJSON...),
		set("OUTBOX_COLUMN_HEADERS=options.headers").with("options", "json", `{"headers": { "z":"1",  "a":[ 1 ] }}`, "{}", null),
	}, {
		set(byType),
		set("ROUTER_TOPIC={service}.{route}").with("route", "boolean", "true", "false"),
		set("ROUTER_TOPIC={service}.{route}").with("route", "numeric(3, 1)", "1"),
		set("ROUTER_TOPIC={service}.{route}").with("route", "date", "2026-01-02"),
		set("ROUTER_TOPIC={service}.{route.to}").with("route", "json", `{"to": "b", "to": "\u0061"}`, `{"to":"a", "other": "\u0000"}`),
		set(byType, "OUTBOX_COLUMN_TOPIC=route.to").with("route", "jsonb", `{"to": "`+service+`.chosen"}`, "{}"),
	}, {
		set(),
		set("ROUTER_PARTITION=part").with("part", "smallint", "2", "0", null),
		set("ROUTER_PARTITION=part.n").with("part", "json", `{"n": 1}`, `{"n": "2"}`, "{}"),
	}, {
		set(),
		set("ROUTER_TIMESTAMP=happened").with("happened", "timestamp", local, null),
		set("ROUTER_TIMESTAMP=happened").with("happened", "event_time", local),
		set("ROUTER_TIMESTAMP=happened").with("happened", "timestamptz", local+"+02", null),
		set("ROUTER_TIMESTAMP=happened").with("happened", "day", past.Format(time.DateOnly)),
		set("ROUTER_TIMESTAMP=happened").with("happened", "bigint", millis),
		set("ROUTER_TIMESTAMP=happened").with("happened", "amount", millis),
		set("ROUTER_TIMESTAMP=happened.at").with("happened", "json", `{"at": "`+past.Format(time.RFC3339)+`"}`, `{"at": "`+local+`"}`),
	}, {
		typed("created_at", "timestamptz", local+"-03:30"),
		typed("created_at", "timestamp", local),
	}, {
		typed("aggregate_type", "text", "Order").with("event_type", "text", "OrderCreated", "paid"),
		typed("aggregate_type", "char(8)", "Order").with("event_type", "feeling", "sad", "ok"),
	}}
}

// outboxDesign is a generated outbox table with its settings.
type outboxDesign struct {
	idType, eventIDType string
	zone                string
	settings            map[string]string
	columns             []column
	added               map[string]bool // columns that are added after "migrate up"
}

// design returns the nth outbox of a seed. The alternatives are dealt from shuffled decks, so a few
// outboxes use all of them.
func design(seed uint64, n int, service string) outboxDesign {
	decks := rand.New(rand.NewPCG(seed, 0))
	deal := func(size int) int { return decks.Perm(size)[n%size] }
	d := outboxDesign{
		idType: []string{"bigint", "text"}[deal(2)], eventIDType: []string{"uuid", "uuid", "text"}[deal(3)],
		zone:     []string{"UTC", "Asia/Tokyo", "America/St_Johns"}[deal(3)],
		settings: map[string]string{}, columns: slices.Clone(everyType), added: map[string]bool{},
	}

	for _, alternatives := range mappings(service, time.Now()) {
		m := alternatives[deal(len(alternatives))]
		for _, setting := range m.settings {
			name, value, _ := strings.Cut(setting, "=")
			d.settings[name] = value
		}
		d.columns = append(d.columns, m.columns...)
	}

	random := rand.New(rand.NewPCG(seed, uint64(n)+1))
	required := []string{"aggregate_type", "aggregate_id", "subject", "event_type", "payload", "message"}
	for i, c := range d.columns {
		d.added[c.name] = !slices.Contains(required, c.name) && random.IntN(2) == 0
		values := slices.Clone(c.values)
		random.Shuffle(len(values), func(i, j int) { values[i], values[j] = values[j], values[i] })
		d.columns[i].values = values
	}
	return d
}

// definitions returns the SQL for the table, and for the columns that are added later.
func (d outboxDesign) definitions() (create, alter string) {
	create = fmt.Sprintf("CREATE TABLE outbox (id %s PRIMARY KEY, event_id %s NOT NULL, published_at timestamptz", d.idType, d.eventIDType)
	for _, c := range d.columns {
		if d.added[c.name] {
			alter += "ALTER TABLE outbox ADD " + c.name + " " + c.typ + "; "
		} else {
			create += ", " + c.name + " " + c.typ
		}
	}
	return create + ")", alter
}

func (d outboxDesign) String() string {
	create, alter := d.definitions()
	text := "time zone " + d.zone + "\n" + create + "\n" + alter
	for _, name := range slices.Sorted(maps.Keys(d.settings)) {
		text += "\n" + name + "=" + d.settings[name]
	}
	return text
}
