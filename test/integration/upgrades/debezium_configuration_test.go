package upgrades

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/magiconair/properties"
	"go.yaml.in/yaml/v3"

	"walrelay/test/debezium"
	"walrelay/test/harness"
)

// configuration holds a connector's properties. It is read independently of the importer.
type configuration map[string]string

func readConfiguration(t *testing.T, path string) configuration {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if filepath.Ext(path) == ".properties" {
		parsed, err := (&properties.Loader{Encoding: properties.UTF8, DisableExpansion: true}).LoadBytes(text)
		if err != nil {
			t.Fatal(err)
		}
		return withoutServer(parsed.Map())
	}

	var flat configuration
	if yaml.Unmarshal(text, &flat) == nil { // JSON is YAML
		return flat
	}

	var wrapped struct {
		Config configuration
		Spec   struct{ Config configuration }
	}
	if err := yaml.Unmarshal(text, &wrapped); err != nil {
		t.Fatal(err)
	}
	if wrapped.Config != nil {
		return wrapped.Config
	}
	return wrapped.Spec.Config
}

// withoutServer rewrites Debezium Server's properties for Kafka Connect, which runs the same
// connector, transforms and converters.
func withoutServer(c configuration) configuration {
	if c["debezium.sink.type"] == "" {
		return c
	}

	names := strings.NewReplacer("debezium.source.", "", "debezium.format.key", "key.converter",
		"debezium.format.value", "value.converter", "debezium.format.header", "header.converter", "debezium.", "")
	out := configuration{}
	for name, value := range c {
		out[names.Replace(name)] = strings.ReplaceAll(value, "$$", "$")
	}

	for _, key := range []string{"key.converter", "value.converter", "header.converter"} {
		out[key] = map[string]string{
			"json": "org.apache.kafka.connect.json.JsonConverter", "simplestring": "org.apache.kafka.connect.storage.StringConverter",
		}[cmp.Or(out[key], "json")]
	}
	return out
}

// deployment matches the properties that can hold an address, a credential, a path or SQL.
var deployment = regexp.MustCompile(`^(name$|database\.|slot\.|publication\.|plugin\.|producer\.|admin\.|consumer\.|sink\.|offset|signal\.|` +
	`notification\.|heartbeat\.|topic\.creation\.|exactly\.|extended\.)|url|servers`)

// local returns the properties for the test's servers, which have only the pgoutput plugin.
func (c configuration) local(t *testing.T, db *harness.Database, slot string) map[string]string {
	t.Helper()
	kept := maps.Clone(c)
	maps.DeleteFunc(kept, func(name, _ string) bool { return deployment.MatchString(name) })
	kept["topic.creation.default.partitions"] = partitions
	kept["topic.creation.default.replication.factor"] = "1"
	kept["custom.metric.tags"] = "test=" + slot // connectors with one topic.prefix would wait for each other's MBeans
	if kept["snapshot.mode"] == "never" {       // the former name, which this Debezium rejects
		kept["snapshot.mode"] = "no_data"
	}

	all, err := debezium.Connector(db.URL(), c.tableList(), slot, "reference", kept)
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func (c configuration) tableList() string {
	return cmp.Or(c["table.include.list"], c["table.whitelist"], "public.outbox")
}

var wildcard = regexp.MustCompile(`(\[[^]]*\]|\\w|\.)[+*]`)

// outboxes returns a table for each entry of the table list, except those for heartbeats and signals.
func (c configuration) outboxes() (tables []pgx.Identifier) {
	for pattern := range strings.SplitSeq(c.tableList(), ",") {
		if !strings.Contains(pattern, "heartbeat") && !strings.Contains(pattern, "signal") {
			name := strings.ReplaceAll(wildcard.ReplaceAllString(strings.TrimSpace(pattern), "sample"), `\`, "")
			tables = append(tables, strings.Split(name, "."))
		}
	}
	return tables
}

// routerOption returns a property of the event router.
func (c configuration) routerOption(option, fallback string) string {
	for name, value := range c {
		if strings.HasPrefix(name, "transforms.") && strings.HasSuffix(name, "."+option) {
			return value
		}
	}
	return fallback
}

// schema returns dir's schema.sql, or else DDL for the columns that the configuration names.
func (c configuration) schema(t *testing.T, dir string) string {
	t.Helper()
	ddl, err := os.ReadFile(filepath.Join(dir, "schema.sql"))
	if err == nil {
		return string(ddl)
	} else if !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(err)
	}

	types := make(map[string]string)
	for entry := range strings.SplitSeq(c.routerOption("additional.placement", "type"), ",") {
		switch name, _, _ := strings.Cut(strings.TrimSpace(entry), ":"); {
		case strings.HasSuffix(name, "_at"):
			types[name] = "timestamp DEFAULT now()"
		case strings.HasSuffix(name, "version"), strings.HasSuffix(name, "number"):
			types[name] = "integer DEFAULT 1"
		default:
			types[name] = "text"
		}
	}

	payload := "jsonb"
	if converter := c["value.converter"]; c["binary.handling.mode"] != "" || strings.Contains(converter, "Binary") || strings.Contains(converter, "Byte") {
		payload = "bytea"
	}

	types[c.routerOption("event.payload", "payload")] = payload
	types[c.routerOption("event.timestamp", "written")] = "timestamp"
	types[c.routerOption("event.key", "aggregateid")] = "uuid NOT NULL"
	types[c.routerOption("event.id", "id")] = "uuid PRIMARY KEY"
	types[c.routerOption("by.field", "aggregatetype")] = "text NOT NULL"
	var columns []string
	for _, name := range slices.Sorted(maps.Keys(types)) {
		columns = append(columns, pgx.Identifier{name}.Sanitize()+" "+types[name])
	}

	for _, table := range c.outboxes() {
		ddl = fmt.Appendf(ddl, "CREATE SCHEMA IF NOT EXISTS %s; CREATE TABLE %s (%s);", table[:1].Sanitize(), table.Sanitize(), strings.Join(columns, ", "))
	}
	return string(ddl)
}

// sampleValues maps type names to SQL expressions of the row number n. Other types take n itself.
var sampleValues = map[string]string{
	"uuid":        `gen_random_uuid()`,
	"text":        `'Grüße, "' || n || '"'`,
	"jsonb":       `format('{"n": %s, "price": 1.50, "gone": null, "lines": [{"title": "é"}]}', n)`,
	"bytea":       `'\xfbff000' || n`,
	"bool":        `n = 2`,
	"numeric":     `n * 12.30 - 30`,
	"cover":       `'hard'`,
	"_text":       `'{a,"b c"}'`,
	"date":        `date '2031-03-01' + n`,
	"time":        `time '09:30' + (n - 1) * interval '1.12345 s'`,
	"timestamp":   `timestamp '2031-03-01' + (n - 1) * interval '1.12345 s'`,
	"timestamptz": `timestamptz '2031-03-01 09:30+02' + (n - 1) * interval '1.12345 s'`,
}

// insertRows writes rows that are routed by the given value, and returns their number. Each table's
// last row is NULL in every nullable column.
func (c configuration) insertRows(t *testing.T, db *harness.Database, route string) int {
	t.Helper()
	const perTable = 4
	conn := db.Connect(t)
	for _, table := range c.outboxes() {
		rows, _ := conn.Query(t.Context(), `SELECT attname::text, typname::text, attnotnull FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
			WHERE attrelid = to_regclass($1) AND attnum > 0 ORDER BY attnum`, table.Sanitize())
		var values []string
		var column, typ string
		var required bool
		_, err := pgx.ForEachRow(rows, []any{&column, &typ, &required}, func() error {
			value := fmt.Sprintf("CASE WHEN n < %d OR %t THEN (%s)::%s END", perTable, required, cmp.Or(sampleValues[typ], "n"), typ)
			if column == c.routerOption("by.field", "aggregatetype") {
				value = "'" + route + "'"
			}
			values = append(values, value)
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		db.Exec(t, fmt.Sprintf("INSERT INTO %s SELECT %s FROM generate_series(1, %d) n", table.Sanitize(), strings.Join(values, ", "), perTable))
	}
	return perTable * len(c.outboxes())
}
