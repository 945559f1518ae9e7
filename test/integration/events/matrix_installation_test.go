package events

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/outbox"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	partitions  = 3
	traceparent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"
	// forwardedID is the id of an incoming event, whose headers the service copies into its own.
	forwardedID = "99999999-9999-4999-8999-999999999999"
)

// shape is a kind of outbox table.
type shape struct {
	columns   string // in addition to commonColumns; empty for the table of "migrate up"
	idColumn  string // holds the event id
	published string // SQL predicate
	settings  map[string]string
}

// A column in braces can be renamed by its setting.
const commonColumns = "aggregate_type text, aggregate_id text, event_type text, payload jsonb, headers jsonb, " +
	"{created_at} timestamptz NOT NULL DEFAULT now(), {attempts} int, {error} text"

var shapes = map[string]shape{
	"default": {idColumn: "event_id", published: "{published_at} IS NOT NULL"},
	"uuid": {"{id} uuid PRIMARY KEY, {published_at} timestamptz", "{id}", "{published_at} IS NOT NULL",
		map[string]string{"OUTBOX_COLUMN_EVENT_ID": "-"}},
	"row-id": {"{id} bigserial PRIMARY KEY, {published_at} timestamptz", "{id}", "{published_at} IS NOT NULL",
		map[string]string{"OUTBOX_COLUMN_EVENT_ID": "-"}},
	"status": {"{id} bigserial PRIMARY KEY, event_id uuid NOT NULL, status text NOT NULL DEFAULT 'NEW'", "event_id", "status = 'SENT'",
		map[string]string{"OUTBOX_PENDING": "status=NEW", "OUTBOX_PUBLISHED": "status=SENT"}},
}

var renamable = regexp.MustCompile(`\{\w+\}`)

// rename gives the columns in braces their configured names.
func (p plan) rename(sql string) string {
	return renamable.ReplaceAllStringFunc(sql, func(name string) string {
		name = strings.Trim(name, "{}")
		return cmp.Or(p.settings["OUTBOX_COLUMN_"+strings.ToUpper(name)], name)
	})
}

// event is a row that the test has committed.
type event struct {
	id, key, payload string
	n                int // the payload's field
	createdAt        time.Time
	replayed         bool
	message          bool // written as a logical message
}

// installation is one plan, set up with its own database and topic.
type installation struct {
	plan
	t          *testing.T
	f          *fixture.Fixture
	table      string
	shape      shape
	topic      string
	schemaID   uint32
	client     *kgo.Client
	consumer   *harness.Consumer
	relay      *fixture.Binary
	shards     int
	epoch      time.Time
	events     []event // one for each expected record
	urgentFrom int     // the first event with the header of the added column, or 0
	rowsOnly   bool    // write emits no more messages
}

func install(t *testing.T, p plan, register registrar, opts ...fixture.Option) *installation {
	f := fixture.New(t, append(opts, fixture.Bare())...)
	in := &installation{
		plan: p, t: t, f: f, table: cmp.Or(p.settings["OUTBOX_TABLE"], "public.outbox"), topic: f.Service + ".order.created", shards: 1,
		client: f.Kafka.Client(t, kgo.RecordPartitioner(kgo.ManualPartitioner())),
		// Backdate the rows: with RELAY_AFTER_PUBLISH=keep, audit skips the last minute.
		epoch: time.Now().UTC().Add(-3 * time.Minute).Truncate(time.Second),
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("settings: %q", f.Environ())
		}
	})

	f.Setenv("POLLING_INTERVAL", "50ms")
	if p.has("OUTBOX_TABLES") {
		f.Setenv("REPLICATION_SLOT", "")
		f.Setenv("REPLICATION_PUBLICATION", "")
		f.Setenv("REPLICATION_SLOT_BUDGET", "100") // other tests share the server
		f.Setenv("RELAY_EXISTING_ROWS", "publish")
	}

	for name, value := range p.settings {
		f.Setenv(name, value)
	}
	if p.choice[format] == "debezium" { // its default topic would be shared with other tests
		f.Setenv("ROUTER_TOPIC", "{service}.{aggregate_type}")
		in.topic = f.Service + ".Order"
	}
	if schema, ok := payloadSchemas[p.choice[registry]]; ok {
		var url string
		url, in.schemaID = register(t, in.subject(), schema)
		f.Setenv("ROUTER_SCHEMA_REGISTRY_URL", url)
	}
	if count, err := strconv.Atoi(p.settings["RELAY_SHARDS"]); err == nil {
		in.setShards(count)
	}

	in.createTable()
	in.exec("CREATE SCHEMA bulk; CREATE TABLE bulk.numbers (n int); ALTER DATABASE " + f.DB.Name + " SET logical_decoding_work_mem = '64kB'")
	if p.has("KAFKA_TOPIC_CONFIG") { // applies only if the relay creates the topic
		f.Setenv("KAFKA_TOPIC_PARTITIONS", fmt.Sprint(partitions))
	} else if _, err := kadm.NewClient(in.client).CreateTopic(t.Context(), partitions, 1, nil, in.topic); err != nil {
		t.Fatal(err)
	}
	in.consumer = f.Kafka.Consume(t, in.topic)
	return in
}

func (in *installation) subject() string {
	record := strings.ReplaceAll(cmp.Or(in.settings["ROUTER_SCHEMA_RECORD"], "{event_type}"), "{event_type}", "OrderCreated")
	return strings.NewReplacer("{topic}", in.topic, "{record}", record).Replace(cmp.Or(in.settings["ROUTER_SCHEMA_SUBJECT"], "{topic}-value"))
}

func (in *installation) createTable() {
	s := shapes[in.choice[tableShape]]
	in.shape = shape{idColumn: in.rename(s.idColumn), published: in.rename(s.published)}
	schema, _, _ := strings.Cut(in.table, ".")
	in.exec("CREATE SCHEMA IF NOT EXISTS " + schema)
	if s.columns != "" {
		in.exec(in.rename("CREATE TABLE " + in.table + " (" + s.columns + ", " + commonColumns + ")"))
	}
}

func (in *installation) setShards(count int) {
	if in.choice[mode] != "polling" && in.f.DB.Text(in.t, "SELECT current_setting('server_version_num')::int < 150000") == "t" {
		harness.Skip(in.t, in.t.Name(), "streaming shards requires PostgreSQL 15")
	}
	if in.choice[format] == "debezium" {
		in.f.Setenv("OUTBOX_COLUMN_PARTITION_KEY", "-")
	}
	in.shards = count
	in.f.Setenv("RELAY_SHARDS", fmt.Sprint(count))
}

// exec runs statements on the connection that DB.Text keeps. DB.Exec would connect each time.
func (in *installation) exec(sql string) {
	in.t.Helper()
	in.f.DB.Text(in.t, sql+"; SELECT 1")
}

// refused stands for any exit code but 0.
const refused = -1

// command runs walrelay, requires the exit code and returns the output.
func (in *installation) command(want int, args ...string) string {
	in.t.Helper()
	b := in.background(args...)
	if code := b.Code(in.t); code != want && (want != refused || code == 0) {
		in.t.Fatalf("walrelay %v: exit code %d, want %d", args, code, want)
	}
	return b.Log()
}

// background starts a command for the installation's pipeline, if it has one.
func (in *installation) background(args ...string) *fixture.Binary {
	in.t.Helper()
	if name := cmp.Or(in.settings["RELAY_PIPELINES"], in.settings["OUTBOX_TABLES"]); name != "" && args[0] != "doctor" {
		args = append(args, "--pipeline", name)
	}
	return fixture.Command(in.t, in.f.Environ(), args...)
}

func (in *installation) mustName(output string, names ...string) {
	in.t.Helper()
	for _, name := range names {
		if !strings.Contains(output, name) {
			in.t.Errorf("the output does not name %s:\n%s", name, output)
		}
	}
}

func (in *installation) start() {
	in.startProgram(fixture.Build(in.t))
}

func (in *installation) startProgram(path string) {
	in.relay = fixture.Program(in.t, path, in.f.RelayEnviron(in.t), "run").Ready(in.t)
	if in.choice[mode] != "polling" && !in.has("REPLICATION_SLOT_BUDGET") {
		fixture.Await(in.t, "the relay streams", func() bool { return strings.Count(in.relay.Log(), `"msg":"streaming"`) >= in.shards })
	}
}

// write commits one transaction with an event for each key.
func (in *installation) write(keys ...string) { in.exec(in.transaction(keys...)) }

// writeLarge is like write, with so much other work that PostgreSQL sends the events before their commit.
func (in *installation) writeLarge(keys ...string) {
	in.exec(strings.TrimSuffix(in.transaction(keys...), "COMMIT") + "INSERT INTO bulk.numbers SELECT generate_series(1, 1000); COMMIT")
}

// transaction adds an expected event for each key, and returns the SQL that commits them. UUIDs do not
// sort in insertion order. With a message prefix, every second event is a message.
func (in *installation) transaction(keys ...string) string {
	var rows, statements []string
	insert := func() {
		if len(rows) > 0 {
			statements = append(statements, "INSERT INTO "+in.table+" ("+in.shape.idColumn+
				in.rename(", aggregate_type, aggregate_id, event_type, payload, headers, {created_at}) VALUES ")+strings.Join(rows, ", "))
		}
		rows = nil
	}

	for _, key := range keys {
		n := len(in.events) + 1
		e := event{n: n, id: fmt.Sprint(n), key: key, payload: fmt.Sprintf(`{"n": %d, "note": "größe"}`, n)}
		e.createdAt = in.epoch.Add(time.Duration(n) * 10 * time.Millisecond)
		if in.choice[tableShape] != "row-id" {
			hash := sha256.Sum256([]byte(e.id))
			e.id = outbox.EventID(hash[:16]).String()
		}

		e.message = in.has("REPLICATION_MESSAGE_PREFIX") && n%2 == 0 && !in.rowsOnly
		in.events = append(in.events, e)
		if e.message {
			insert()
			statements = append(statements, "SAVEPOINT s", in.emit(e), "ROLLBACK TO s", in.emit(e))
			continue
		}
		rows = append(rows, fmt.Sprintf(`('%s', 'Order', '%s', 'OrderCreated', '%s', '{"traceparent": "%s", "event_id": "%s"}', '%s')`,
			e.id, e.key, e.payload, traceparent, forwardedID, e.createdAt.Format(time.RFC3339Nano)))
	}
	insert()
	return "BEGIN; " + strings.Join(statements, "; ") + "; COMMIT"
}

// emit returns the statement that writes an event as a logical message.
func (in *installation) emit(e event) string {
	urgent := ""
	if in.urgentFrom > 0 { // the column's default does not apply
		urgent = `, "urgent": true`
	}
	content := fmt.Sprintf(`{%q: %q, "aggregate_type": "Order", "aggregate_id": %q, "event_type": "OrderCreated", "payload": %s,
		"headers": {"traceparent": %q, "event_id": %q}, %q: %q%s}`,
		in.shape.idColumn, e.id, e.key, e.payload, traceparent, forwardedID, in.rename("{created_at}"), e.createdAt.Format(time.RFC3339Nano), urgent)
	return fmt.Sprintf("SELECT pg_logical_emit_message(true, '%s', '%s')", in.settings["REPLICATION_MESSAGE_PREFIX"], content)
}

func (in *installation) awaitSQL(want, sql string) {
	in.t.Helper()
	in.f.DB.Eventually(fixture.Within(in.t, fixture.Limit), in.t, want, sql)
}

func (in *installation) awaitDeadLetters(want int) {
	in.t.Helper()
	in.awaitSQL(fmt.Sprint(want), "SELECT count(*) FROM "+in.table+"_dead_letter WHERE letter_done_at IS NULL")
}

func (in *installation) awaitDelivery() {
	in.t.Helper()
	in.consume(func(all []*kgo.Record) bool { return len(all) >= len(in.events) })
}

// readTopic returns every committed record up to the current end of the topic.
func (in *installation) readTopic() []*kgo.Record {
	in.t.Helper()
	ends, err := kadm.NewClient(in.client).ListEndOffsets(in.t.Context(), in.topic)
	if err != nil || ends.Error() != nil {
		in.t.Fatal(err, ends.Error())
	}

	return in.consume(func([]*kgo.Record) bool {
		all := true
		ends.Each(func(o kadm.ListedOffset) { all = all && in.consumer.Reached(o.Topic, o.Partition, o.Offset) })
		return all
	})
}

func (in *installation) consume(enough func([]*kgo.Record) bool) []*kgo.Record {
	in.t.Helper()
	records, err := in.consumer.Until(fixture.Within(in.t, fixture.Limit), enough)
	if err != nil {
		in.t.Fatal(err)
	}
	return records
}

// duplicate produces the records again, as a relay does after a crash.
func (in *installation) duplicate(records ...*kgo.Record) {
	var copies []*kgo.Record
	for _, r := range records {
		copies = append(copies, &kgo.Record{Topic: r.Topic, Partition: r.Partition, Key: r.Key, Value: r.Value, Headers: r.Headers})
	}
	if err := in.client.ProduceSync(fixture.Within(in.t, fixture.Limit), copies...).FirstErr(); err != nil {
		in.t.Fatal(err)
	}
}
