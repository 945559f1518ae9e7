package events

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

// testUnusualRecords starts a consumer before its topic exists, and then sends it every shape of record.
func testUnusualRecords(t *testing.T, l language, folder string) {
	env := newEnv(t)
	topic := env.topic + ".late"
	group := "billing-" + l.name
	client := env.Kafka.Client(t, gzipped)
	admin := kadm.NewClient(client)
	env.removeMembers(t, group)

	// Go and Java log nothing about a missing topic, but join the group for the one that exists.
	consumer := fixture.Program(t, "/bin/sh", append(env.environ, "TOPIC="+env.topic+","+topic), l.command(folder, l.consumer)...)
	fixture.Await(t, "the consumer to subscribe", func() bool {
		groups, _ := admin.DescribeGroups(t.Context(), group)
		return groups[group].State == "Stable" || strings.Contains(consumer.Log(), "waiting for topic")
	})
	if _, err := admin.CreateTopic(t.Context(), 1, 1, nil, topic); err != nil {
		t.Fatal(err)
	}

	// record returns the event of an order. A header without "=" has a null value.
	record := func(order string, headers ...string) *kgo.Record {
		r := &kgo.Record{Topic: topic, Key: []byte(order), Value: []byte(`{"id": "` + order + `", "total": "1"}`)}
		for _, h := range headers {
			header := kgo.RecordHeader{Key: h}
			if name, value, found := strings.Cut(h, "="); found {
				header = kgo.RecordHeader{Key: name, Value: []byte(value)}
			}
			r.Headers = append(r.Headers, header)
		}
		return r
	}

	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	aborting := env.Kafka.Client(t, gzipped, kgo.TransactionalID(topic))
	check(aborting.BeginTransaction())
	check(aborting.ProduceSync(t.Context(), record("aborted", "event_id=0")).FirstErr())
	check(aborting.EndTransaction(t.Context(), kgo.TryAbort))

	nullKey := record("null-key", "event_id=1")
	tombstone := record("tombstone", "event_id=2")
	readme := record("readme", "event_id=3")
	nullKey.Key = nil
	tombstone.Value = nil
	readme.Value = []byte(`{"total": 9.90}`)
	binary := record("\x00\xff", "event_id=4", "binary=\x00\xff", "null")
	empty := &kgo.Record{Topic: topic}
	binary.Value = []byte{0, 0xff}
	shipped := record("created", "event_id=12", "event_type=OrderShipped")
	shipped.Value = []byte(`{"parcels": 2}`)
	otherTopic := record("other-topic", "event_id=1")
	otherTopic.Topic = env.topic

	// Earlier releases forwarded a writer's event_id header unrenamed, so a record could have two.
	repeated := "event_id=1"
	if l.lastHeaderOnly {
		repeated = "writer_event_id=1"
	}

	// A record of another type needs no id, and must not block its key. The Go consumer cannot know the types of its handler.
	if l.name != "go" {
		check(client.ProduceSync(t.Context(), record("created", "event_type=OrderViewed")).FirstErr())
	}

	check(client.ProduceSync(t.Context(), nullKey, tombstone, readme, binary, empty, otherTopic,
		record("null-header", "event_id=5", "traceparent"), record("repeated", "event_id=6", repeated, "h=1", "h=2"),
		record("eu", "event_id=7", "outbox_source=eu"), record("us", "event_id=7", "outbox_source=us"), record("us", "event_id=7", "outbox_source=us"),
		record("created", "event_id=10", "event_type=OrderCreated"), record("created", "event_id=11", "event_type=OrderPaid"), shipped,
		record("paid", "ce_id=13", "ce_type=OrderPaid"),
		record("cloudevents", "id=1", "ce_id=8", "ce_type=OrderCreated"), record("debezium", "id=9")).FirstErr())

	env.DB.Eventually(fixture.Within(t, fixture.Limit), t, "cloudevents created debezium eu null-header null-key other-topic readme repeated us",
		`SELECT string_agg(order_id, ' ' ORDER BY order_id) FROM invoices`)
	if got := env.DB.Text(t, `SELECT array_agg(encode(payload, 'hex') ORDER BY id) FROM inbox_dead_letter`); got != "{00ff,NULL}" {
		t.Errorf("dead-lettered payloads: %s, want those of the binary and the empty record", got)
	}

	// Without its connection, a consumer must exit rather than skip events. Only the Go consumer reconnects.
	if l.name != "go" {
		env.DB.Exec(t, `SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity
			WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()`)
		check(client.ProduceSync(t.Context(), record("after-outage", "event_id=14")).FirstErr())
		if consumer.Code(t) == 0 {
			t.Error("exit code 0 after the loss of the connection")
		}
	}
}
