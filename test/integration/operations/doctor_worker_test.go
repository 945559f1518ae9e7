package operations

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/sink"
	"walrelay/test/integration/fixture"
)

// The worker keys its records by event id, and its serializer writes other JSON text than jsonb does.
func TestDoctorComparesTheRecordsOfAWorker(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Bare(), fixture.Set("RELAY_MODE", "polling"))
	f.DB.Exec(t, `CREATE TABLE events (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), aggregate_id text NOT NULL, event_type text NOT NULL, payload jsonb NOT NULL,
		context jsonb, status text NOT NULL DEFAULT 'SENT', created_at timestamptz NOT NULL DEFAULT now());
		INSERT INTO events (aggregate_id, event_type, payload, created_at) SELECT 'old', 'Old', '{}', now() - interval '1 day' FROM generate_series(1, 5000);
		INSERT INTO events (aggregate_id, event_type, payload, context)
		SELECT 'order-' || n, 'shop.Created' || n % 2, jsonb_build_object('secret', n, 'total', 9.90), jsonb_build_object('tenant', 't' || n)
		FROM generate_series(1, 6) n`)

	topic := f.Kafka.Topic(t, 1)
	client := f.Kafka.Client(t)
	for name, value := range map[string]string{
		"OUTBOX_TABLE": "events", "OUTBOX_COLUMN_EVENT_ID": "-", "OUTBOX_COLUMN_AGGREGATE_TYPE": "-", "OUTBOX_PENDING": "status=NEW",
		"OUTBOX_PUBLISHED": "status=SENT", "ROUTER_TOPIC": topic, "ROUTER_HEADERS": "origin=shop",
	} {
		f.Setenv(name, value)
	}

	produce := func(r *kgo.Record) {
		r.Topic = topic
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}

	produce(&kgo.Record{Key: []byte("other"), Value: []byte(`{"envelope": 1}`), Headers: []kgo.RecordHeader{{Key: "unrelated"}}})
	produce(&kgo.Record{Key: []byte("ambiguous"), Value: []byte(`{}`), Headers: []kgo.RecordHeader{{Key: "unrelated"}}})
	expectFinding(t, f, "warn", "records", "has the key and value of these published rows")

	for n := 1; n <= 6; n++ {
		produce(&kgo.Record{
			Key:   []byte(f.DB.Text(t, fmt.Sprintf("SELECT id FROM events WHERE aggregate_id = 'order-%d'", n))),
			Value: fmt.Appendf(nil, `{"total":9.9,"secret":%d}`, n),
			Headers: []kgo.RecordHeader{
				{Key: "__TypeId__", Value: fmt.Appendf(nil, "shop.Created%d", n%2)}, {Key: "tenant", Value: fmt.Appendf(nil, "t%d", n)},
				{Key: "content-type", Value: []byte("application/json")}, {Key: "token", Value: []byte("secret")},
			},
		})
	}

	findings := f.Doctor(t)
	if all := fmt.Sprint(findings); strings.Contains(all, `"secret"`) || strings.Contains(all, "=secret") || strings.Contains(all, "unrelated") {
		t.Errorf("doctor prints a payload, a token, or the header of an unpaired record: %s", all)
	}

	key := warning(t, findings, `another key`)
	fixture.Contains(t, key.Text, `6 recent events of "shop.Created0", "shop.Created1"`)
	warning(t, findings, `omit the header "token"`)
	headers := warning(t, findings, `"__TypeId__"`)
	fixture.Contains(t, fmt.Sprint(key.Fix), "OUTBOX_COLUMN_PARTITION_KEY=id")
	fixture.Contains(t, fmt.Sprint(headers.Fix), "origin=shop,__TypeId__={event_type},content-type=application/json,tenant={context.tenant}")
	applyFix(t, f, key)
	applyFix(t, f, headers)
	f.Setenv("ROUTER_HEADERS", f.Config(t).Router.Headers+",token=secret")
	expectFinding(t, f, "ok", "records", "6 recent records")
}

// Each event type differs from the worker's records in another way, and more than a short tail of the topic has to be read.
func TestDoctorRehearsesTheCutover(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	topic := f.Kafka.Topic(t, 1)
	client := f.Kafka.Client(t)
	f.Setenv("ROUTER_TOPIC", topic)
	f.Setenv("ROUTER_TOPIC_MAP", "order.renamed="+topic+"-v2")
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, headers, published_at)
		SELECT 'Order', n, coalesce((ARRAY['Decoded', 'Listed', 'Skipped', 'Renamed'])[n], 'Equal'), jsonb_build_object('n', n),
		       jsonb_build_object('tenant', CASE n WHEN 2 THEN '["north"]' ELSE '"north"' END::jsonb, 'traceparent', 'a'), now()
		FROM generate_series(1, 200) n`)

	var records []*kgo.Record
	for n := 1; n <= 200; n++ {
		records = append(records, &kgo.Record{Topic: topic, Key: fmt.Append(nil, n), Value: fmt.Appendf(nil, `{"n":%d}`, n),
			Headers: []kgo.RecordHeader{{Key: "tenant", Value: []byte("north")}, {Key: "traceparent", Value: []byte("b")}, {Key: "X-B3-SpanId"}}})
	}
	records[0].Value = []byte("confidential")
	if err := client.ProduceSync(t.Context(), slices.Delete(records, 2, 3)...).FirstErr(); err != nil {
		t.Fatal(err)
	}

	findings := f.Doctor(t)
	fixture.Contains(t, warning(t, findings, "another value than").Text, `1 recent event of "Decoded", such as row 1 (`)
	fixture.Contains(t, warning(t, findings, `another value in the header "tenant"`).Text, `1 recent event of "Listed"`)
	fixture.Contains(t, warning(t, findings, "no record on "+topic+" has").Text, `1 recent event of "Skipped"`)
	fixture.Contains(t, fmt.Sprint(warning(t, findings, `"Renamed"`).Fix), "Order.Renamed="+topic+" to ROUTER_TOPIC_MAP")
	if all := fmt.Sprint(findings); strings.Contains(all, "confidential") || strings.Contains(all, "north") || strings.Contains(all, "Equal") {
		t.Errorf("doctor prints a value, or reports the equal records: %s", all)
	}
	fixture.Contains(t, f.Walrelay(t, 0, "doctor", "--show-values"), "confidential")

	// The records that Kafka has removed are no findings.
	var removed kadm.Offsets
	for _, offset := range []int64{100, 199} {
		removed.AddOffset(topic, 0, offset, -1)
		if _, err := kadm.NewClient(client).DeleteRecords(t.Context(), removed); err != nil {
			t.Fatal(err)
		}
		silent(t, fixture.Doctor(t, append(f.Environ(), "ROUTER_TOPIC_MAP=")), "records")
	}
}

// The relay would create a topic whose name nearly matches that of the worker's.
func TestDoctorNamesASimilarTopic(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	topic := f.Kafka.Topic(t, 1)
	f.Setenv("ROUTER_TOPIC", "prod."+strings.ToUpper(topic))
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) VALUES ('Order', '1', 'Created', '1', now())")
	warning(t, f.Doctor(t), "but topic "+topic+" exists")
}

// The worker sends an event_id too, so only walrelay_state shows whose records those are.
func TestDoctorComparesRecordsBeforeAndAfterTheCutover(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	f.Setenv("KAFKA_PARTITIONER", "murmur2") // otherwise the relay would wait, because the worker's records fit another one
	topic := f.Kafka.Topic(t, 2)
	client := f.Kafka.Client(t, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	f.Setenv("ROUTER_TOPIC", topic)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) VALUES ('Order', '1', 'Created', '1', now())")
	id := []byte(f.DB.Text(t, "SELECT event_id FROM outbox"))

	produce := func(key string, headers ...kgo.RecordHeader) {
		r := &kgo.Record{Topic: topic, Key: []byte(key), Value: []byte("1"), Headers: headers}
		own, _ := sink.Murmur2.Partition(r.Key, 2)
		r.Partition = 1 - own
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}

	produce("1", kgo.RecordHeader{Key: "event_id", Value: id}, kgo.RecordHeader{Key: "id", Value: id},
		kgo.RecordHeader{Key: "__TypeId__", Value: []byte("Created")})
	expectFinding(t, f, "warn", "records", "__TypeId__")
	silent(t, fixture.Doctor(t, append(f.Environ(), "ROUTER_FORMAT=debezium")), "records")

	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '2', 'Created', '2')")
	relay := f.Relay(t)
	f.Settled(t)
	relay.Stop(t)
	silent(t, f.Doctor(t), "records")
	produce("1", kgo.RecordHeader{Key: "source", Value: []byte("payments")})
	expectFinding(t, f, "skip", "records", `"source"`)

	findings := f.Doctor(t)
	silent(t, findings, "records")
	warning(t, findings, "on another partition")
}
