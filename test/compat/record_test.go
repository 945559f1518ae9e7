package compat

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/internal/localdev"
	"walrelay/test/debezium"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestMain(m *testing.M) { os.Exit(harness.Run(m)) }

var update = flag.Bool("update", false, "rewrite testdata from a real Debezium")

const (
	recordingFile   = "testdata/eventrouter.jsonl"
	stringConverter = "org.apache.kafka.connect.storage.StringConverter"
	jsonConverter   = "org.apache.kafka.connect.json.JsonConverter"
	transform       = "transforms.outbox."
)

// scenario is a connector configuration and the payloads, as SQL literals, to insert under it.
type scenario struct {
	name, payloadType string
	payloads          []string
	properties        []string // name=value
}

func scenarios() []scenario {
	documents := []string{`'{"title":"Größe \"M\"",  "fee": 1.50}'`, `'{"shelf": {"rows": [1, 2]}, "note": null}'`, `'{}'`, `NULL`}
	nested := []string{`'{"shelves": [[{"book": 1}], [{"book": 2, "note": "torn"}]]}'`, `'{"shelves": [[], [1]]}'`, `'{"fees": [{"sum": 10}, {"sum": 10.5}]}'`}
	asJSON := func(more ...string) []string {
		return append(more, "value.converter="+jsonConverter, "value.converter.schemas.enable=false")
	}

	return []scenario{
		{"defaults", "jsonb", documents, nil},
		{"quoted", "text", documents, asJSON("key.converter="+jsonConverter, "key.converter.schemas.enable=false")},
		{"schemas", "text", documents, []string{"key.converter=" + jsonConverter, "value.converter=" + jsonConverter}},
		{"expanded", "jsonb", documents, asJSON(transform+"table.expand.json.payload=true", transform+"route.tombstone.on.empty.payload=true")},
		{"nested", "jsonb", nested, asJSON(transform + "table.expand.json.payload=true")},
		{"envelope", "jsonb", documents, asJSON(transform + "table.fields.additional.placement=type:envelope:kind,copies:envelope")},
		{"headers", "json", documents, []string{
			transform + "table.fields.additional.placement=type:header:kind,copies:header,renewed:header,due:header,lent:header,remark:header",
			transform + "table.field.event.timestamp=lent",
		}},
		{"binary", "bytea", []string{`'\x00ff80'`, `'\x41'`}, []string{
			"value.converter=org.apache.kafka.connect.converters.ByteArrayConverter",
			transform + "route.topic.replacement=library.${routedByValue}",
			transform + "table.fields.additional.placement=copies:partition",
		}},
	}
}

// The recording that TestRecordings reads is what a real Debezium publishes.
func TestRecordingMatchesDebezium(t *testing.T) {
	harness.Only(t, harness.Debezium)
	install, err := debezium.Find(t.Context(), localdev.Config{Cache: os.Getenv("WALRELAY_CACHE")}, os.Getenv(harness.EnvFetch) != "", nil)
	if err != nil {
		harness.Skip(t, t.Name(), err.Error())
	}

	kafka := harness.OwnKafka(t) // private, because the fixed topic names could collide
	db := harness.Postgres(t).Database(t)
	worker, err := debezium.New(t.Context(), install, debezium.Options{
		Brokers: kafka.Brokers(), Flags: []string{"-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer worker.Close()

	var got bytes.Buffer
	for _, s := range scenarios() {
		for _, l := range s.record(t, db, kafka, worker) {
			if err := json.NewEncoder(&got).Encode(l); err != nil {
				t.Fatal(err)
			}
		}
	}

	if *update {
		if err := os.WriteFile(recordingFile, got.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(recordingFile); err != nil || !bytes.Equal(got.Bytes(), want) {
		t.Errorf("%s differs from the output of %s (read error: %v): run with -update and review the diff", recordingFile, debezium.What, err)
	}
}

func (s scenario) record(t *testing.T, db *harness.Database, kafka *harness.Cluster, worker *debezium.Worker) (lines []line) {
	table := "loans_" + s.name
	slot := harness.Name(t)
	columns := "id uuid primary key, aggregatetype text, aggregateid text, type text, payload " + s.payloadType +
		", copies int, renewed boolean, due timestamptz, lent timestamp, remark text"
	db.Exec(t, fmt.Sprintf("CREATE TABLE %s (%s); CREATE PUBLICATION %[1]s FOR TABLE %[1]s", table, columns))
	connector := map[string]string{
		transform + "type": "io.debezium.transforms.outbox.EventRouter", "key.converter": stringConverter, "value.converter": stringConverter,
	}

	for _, property := range s.properties {
		name, value, _ := strings.Cut(property, "=")
		connector[name] = value
	}

	all, err := debezium.Connector(db.URL(), "public."+table, slot, table, connector)
	if err != nil {
		t.Fatal(err)
	}

	all["topic.creation.default.partitions"] = "5"
	all["topic.creation.default.replication.factor"] = "1"
	all["topic.creation.default.retention.ms"] = "-1" // some records have timestamps in the past
	ctx := fixture.Within(t, 2*fixture.Limit)
	if err := worker.Put(ctx, s.name, all); err != nil {
		t.Fatal(err)
	}
	db.Eventually(ctx, t,
		"1", "SELECT count(*) FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid WHERE state = 'streaming' AND slot_name = '"+slot+"'")

	conn := db.Connect(t)
	if _, err := conn.Exec(ctx, "SET timezone = 'UTC'"); err != nil {
		t.Fatal(err)
	}

	for i, payload := range s.payloads {
		l := line{Config: s.name, Table: columns, Connector: connector, Statement: fmt.Sprintf(
			"insert into %s values ('7b000000-0000-4000-8000-%012d', '%s', 'book-%[2]d', 'Borrowed', %[4]s::%s, %[2]d, "+
				"true, timestamptz '2025-03-01 09:30Z' + %[2]d * interval '0.25 s', '2025-02-15 08:00:01.5')",
			table, i, s.name, payload, s.payloadType)}
		if err := conn.QueryRow(ctx, l.Statement+" returning row_to_json("+table+"), payload::text").Scan(&l.Row, &l.Payload); err != nil {
			t.Fatal(err)
		}
		lines = append(lines, l)
	}

	records, err := kafka.ConsumeMatching(t, `\.`+s.name+"$").Until(ctx, func(all []*kgo.Record) bool { return len(all) >= len(lines) })
	if err != nil {
		t.Fatalf("%s: %v\n%s", s.name, err, worker.Tail())
	}

	// Keys are numbered in insertion order.
	slices.SortFunc(records, func(a, b *kgo.Record) int { return bytes.Compare(a.Key, b.Key) })
	for i, r := range records {
		lines[i].Records = []record{recordOf(r)}
		if connector[transform+"table.field.event.timestamp"] != "" {
			lines[i].Records[0].Timestamp = r.Timestamp.UnixMilli()
		}
	}
	return lines
}

// recordOf omits what differs between runs: the timestamp and Debezium's context headers.
func recordOf(r *kgo.Record) record {
	out := record{Topic: r.Topic, Partition: r.Partition}
	out.Key, out.KeyB64 = encode(r.Key)
	out.Value, out.ValueB64 = encode(r.Value)
	for _, h := range r.Headers {
		if !strings.HasPrefix(h.Key, "__debezium.context.") {
			text, b64 := encode(h.Value)
			out.Headers = append(out.Headers, header{h.Key, text, b64})
		}
	}
	return out
}

// encode is the inverse of content.
func encode(b []byte) (text, b64 *string) {
	switch {
	case b == nil:
		return nil, nil
	case utf8.Valid(b):
		return new(string(b)), nil
	}
	return nil, new(base64.StdEncoding.EncodeToString(b))
}
