package audit

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/integration/fixture"
)

// newFixture takes settings as pairs of name and value. Topics have three partitions by default.
func newFixture(t *testing.T, settings ...string) *fixture.Fixture {
	t.Helper()
	f := fixture.New(t, fixture.Set("ROUTER_TOPIC", "{service}.events"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "3"))
	for i := 0; i < len(settings); i += 2 {
		f.Setenv(settings[i], settings[i+1])
	}
	return f
}

// insert returns a statement that adds n pending rows. key and payload are expressions of n.
func insert(n int, key, payload string) string {
	return fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, headers)
		SELECT 'Order', %s, 'Placed', %s, '{"event_id": "forwarded", "traceparent": "t"}' FROM generate_series(1, %d) n;`, key, payload, n)
}

// publish runs a relay until the rows that sql inserts are published.
func publish(t *testing.T, f *fixture.Fixture, sql string) {
	t.Helper()
	r := f.Relay(t).Ready(t)
	f.DB.Exec(t, sql)
	f.Settled(t)
	r.Stop(t)
}

// lose adds a row that is marked as published but has no record.
func lose(t *testing.T, f *fixture.Fixture, key string) {
	t.Helper()
	f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, published_at) VALUES ('Order', '`+key+`', 'Placed', '{}', now())`)
}

func command(t *testing.T, f *fixture.Fixture, args ...string) string {
	t.Helper()
	b := fixture.Command(t, f.Environ(), args...)
	if b.Code(t) != 0 {
		t.Fatalf("%v failed:\n%s", args, b.Log())
	}
	return b.Log()
}

func wantCounts(t *testing.T, r audit.Report, want audit.Counts) {
	t.Helper()
	if r.Counts != want {
		t.Errorf("got  %+v\nwant %+v\n%+v\n%q", r.Counts, want, r.Examples, r.Limits)
	}
}

func TestComparesContentInEveryFormat(t *testing.T) {
	t.Parallel()
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"subject": "s", "id": 7, "version": 1, "schemaType": "JSON", "schema": "{}"}`)
	}))
	t.Cleanup(registry.Close)

	for name, settings := range map[string][]string{
		"exactly-once":     {"RELAY_DELIVERY", "exactly-once"},
		"registry":         {"ROUTER_SCHEMA_REGISTRY_URL", registry.URL},
		"debezium":         {"ROUTER_FORMAT", "debezium", "ROUTER_VALUE_CONVERTER", "json-schema", "ROUTER_HEADER_CONVERTER", "json-schema"},
		"cloudevents":      {"ROUTER_FORMAT", "cloudevents", "KAFKA_PARTITIONER", "crc32"},
		"cloudevents-json": {"ROUTER_FORMAT", "cloudevents-json"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, settings...)
			publish(t, f, insert(20, "n", `'{"id": 1.10}'`)+insert(1, "'erased'", "null"))
			wantCounts(t, run(t, f, 0, "--strict"), audit.Counts{Rows: 21, Found: 21})

			f.DB.Exec(t, `UPDATE outbox SET payload = '{}' WHERE id = 1`)
			run(t, f, 1)
			run(t, f, 0, "--ignore-values")

			f.DB.Exec(t, `UPDATE outbox SET aggregate_id = 'other' WHERE id = 2`)
			// Duplicate another event: the extra record must not hide the loss.
			command(t, f, "replay", "--aggregate-id", "3")
			lose(t, f, "lost")
			r := run(t, f, 1)
			wantCounts(t, r, audit.Counts{Rows: 22, Found: 19, Missing: 1, Mismatched: 2, Repeated: 1})

			differs := map[string]string{}
			for _, e := range r.Examples.Mismatched {
				differs[e.RowID] = e.Differs
			}
			if !maps.Equal(differs, map[string]string{"1": "value", "2": "key"}) {
				t.Errorf("differences by row: %v", differs)
			}

			command(t, f, "replay", "--to-id", "2")
			command(t, f, "replay", "--event-id", r.Examples.Missing[0].EventID)
			wantCounts(t, run(t, f, 0, "--strict"), audit.Counts{Rows: 22, Found: 22, Repeated: 3})
		})
	}
}

func TestComparesPartitions(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	publish(t, f, insert(100, "n", "'{}'"))
	f.Setenv("KAFKA_PARTITIONER", "fnv1a")
	if r := run(t, f, 1); r.Mismatched == 0 || r.Examples.Mismatched[0].Differs != "partition" {
		t.Errorf("with another partitioner: %+v", r)
	}

	f.Setenv("KAFKA_PARTITIONER", "murmur2")
	if _, err := kadm.NewClient(f.Kafka.Client(t)).CreatePartitions(t.Context(), 2, f.Service+".events"); err != nil {
		t.Fatal(err)
	}

	publish(t, f, insert(100, "n", "'{}'"))
	if r := run(t, f, 0); r.Found != 200 || r.Repartitioned == 0 || r.Unverified != r.Repartitioned {
		t.Errorf("after adding partitions: %+v", r)
	}
	run(t, f, 1, "--strict")
}

func TestFailsIfSettingsDoNotDescribeTheRecords(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	publish(t, f, insert(3, "n", "'{}'"))
	registry := httptest.NewServer(http.NotFoundHandler())
	defer registry.Close()

	f.Setenv("ROUTER_SCHEMA_REGISTRY_URL", registry.URL) // the records have no schema id
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 3, Mismatched: 3})
	f.Setenv("ROUTER_TOPIC_ALLOW", "other.*")
	if r := run(t, f, 1); r.Unroutable != 3 || r.Unverified != 3 {
		t.Errorf("%+v", r)
	}
}

func TestCorruptDuplicateIsAMismatch(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	publish(t, f, insert(1, "n", "'{}'"))
	r := f.Events(t, 1)[0]
	corrupt := &kgo.Record{Topic: r.Topic, Key: r.Key, Headers: r.Headers, Value: []byte("[]")}
	if err := f.Kafka.Client(t).ProduceSync(t.Context(), corrupt).FirstErr(); err != nil {
		t.Fatal(err)
	}
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 1, Mismatched: 1, Repeated: 1})
}

// The other outbox has a row with the same id, key and payload as the lost one.
func TestRowIDOfAnotherOutboxDoesNotHideALoss(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "OUTBOX_COLUMN_EVENT_ID", "-")
	publish(t, f, insert(1, "'a'", "'{}'"))
	lose(t, f, "b")
	f.DB.Exec(t, `CREATE TABLE other (LIKE outbox INCLUDING ALL); INSERT INTO other OVERRIDING SYSTEM VALUE SELECT * FROM outbox`)
	f.Setenv("OUTBOX_TABLE", "public.other")
	command(t, f, "replay", "--all")
	f.Setenv("OUTBOX_TABLE", "public.outbox")
	wantCounts(t, run(t, f, 1), audit.Counts{Rows: 2, Found: 1, Missing: 1})
}

func TestEditedDeadLetterIsComparedAsPublished(t *testing.T) {
	t.Parallel()
	for _, format := range []string{"native", "cloudevents-json"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, "ROUTER_FORMAT", format)
			f.Relay(t).Ready(t)
			f.DB.Exec(t,
				`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', '1', 'Placed', '{}', 'not valid');`+insert(2, "n", "'{}'"))
			f.Settled(t)
			wantCounts(t, run(t, f, 0), audit.Counts{Rows: 1, Found: 1})

			f.DB.Exec(t, `UPDATE outbox_dead_letter SET topic = null, payload = '{"fixed": true}' WHERE id = 1`)
			command(t, f, "dead-letter", "retry")
			wantCounts(t, run(t, f, 0, "--strict"), audit.Counts{Rows: 3, Found: 3})
		})
	}
}

// The events exceed what one pass can hold in memory.
func TestRunsWithoutTemporaryFiles(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	publish(t, f, insert(70_000, "n % 1000", "'{}'"))
	lose(t, f, "7")
	f.DB.Exec(t, insert(1, "'pending'", "'{}'"))

	for _, dir := range []string{t.TempDir(), t.TempDir() + "/absent"} {
		f.Setenv("TMPDIR", dir)
		r := run(t, f, 1)
		wantCounts(t, r, audit.Counts{Rows: 70_001, Found: 70_000, Missing: 1})
		if r.Unpublished != 1 || r.Records != 70_000 || len(r.Topics) != 1 {
			t.Errorf("%+v", r)
		}
	}
}
