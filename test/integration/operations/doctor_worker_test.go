package operations

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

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
	topic, client := f.Kafka.Topic(t, 1), f.Kafka.Client(t)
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
	expectFinding(t, f, "skip", "records", "nothing was compared")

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
	key, headers := warning(t, findings, "6 of 6"), warning(t, findings, `"__TypeId__"`)
	fixture.Contains(t, fmt.Sprint(key.Fix), "OUTBOX_COLUMN_PARTITION_KEY=id")
	fixture.Contains(t, fmt.Sprint(headers.Fix), "origin=shop,__TypeId__={event_type},content-type=application/json,tenant={context.tenant}", `"token"`)
	applyFix(t, f, key)
	applyFix(t, f, headers)
	f.Setenv("ROUTER_HEADERS", f.Config(t).Router.Headers+",token=secret")
	expectFinding(t, f, "ok", "records", "6 recent records")
}
