// The files keep_*_test.go test the initial snapshot and dead letters of RELAY_AFTER_PUBLISH=keep on real
// servers, with a role that cannot write to the outbox.

package tables

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

const (
	uuidKey   = "uuid PRIMARY KEY DEFAULT gen_random_uuid()"
	serialKey = "bigserial PRIMARY KEY"

	valid        = "NULL" // valid and poison are SQL values for the topic column
	invalidTopic = "'not a topic'"
)

// keptOutbox is a table without published_at. Its payloads are numbers and its topic has one partition.
type keptOutbox struct {
	*fixture.Fixture
	t        *testing.T
	delivery string
	topic    string
	undated  bool // no created_at, which audit requires
	consumer *harness.Consumer
}

func newKeptOutbox(t *testing.T, delivery, id string) *keptOutbox {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	for name, value := range map[string]string{
		"RELAY_MODE": "wal", "RELAY_DELIVERY": delivery, "RELAY_AFTER_PUBLISH": "keep", "RELAY_KEEP_DEAD_LETTERS": "true",
		"RELAY_EXISTING_ROWS": "publish", "OUTBOX_COLUMN_EVENT_ID": "-", "OUTBOX_COLUMN_PUBLISHED_AT": "-",
	} {
		f.Setenv(name, value)
	}

	o := &keptOutbox{Fixture: f, t: t, delivery: delivery, topic: f.Service + ".order.created"}
	// Audit ignores the last minute.
	o.exec("CREATE TABLE outbox (id " + id + `, aggregate_type text DEFAULT 'Order', aggregate_id text, event_type text DEFAULT 'OrderCreated',
		payload jsonb, topic text, created_at timestamptz NOT NULL DEFAULT now() - interval '3 minutes')`)
	o.command(0, "migrate", "up")
	f.UseRelayRole(t)
	if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(t.Context(), 1, 1, nil, o.topic); err != nil {
		t.Fatal(err)
	}
	o.consumer = f.Kafka.Consume(t, o.topic)
	return o
}

// each runs the test with both delivery guarantees and each kind of row identity.
func each(t *testing.T, test func(*testing.T, *keptOutbox)) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		for _, id := range []string{uuidKey, serialKey} {
			t.Run(delivery+" "+strings.Fields(id)[0], func(t *testing.T) { test(t, newKeptOutbox(t, delivery, id)) })
		}
		t.Run(delivery+" id only", func(t *testing.T) {
			o := newKeptOutbox(t, delivery, serialKey)
			o.exec("ALTER TABLE outbox DROP created_at; ALTER TABLE outbox_dead_letter DROP created_at")
			o.undated = true
			test(t, o)
		})
	}
}

func insertRange(key, topic string, from, to int) string {
	return fmt.Sprintf("INSERT INTO outbox (aggregate_id, topic, payload) SELECT '%s', %s, to_jsonb(n) FROM generate_series(%d, %d) n;", key, topic, from, to)
}

func (o *keptOutbox) exec(statements ...string) {
	o.t.Helper()
	for _, sql := range statements {
		o.DB.Exec(o.t, sql)
	}
}

// command requires the exit code and returns the output.
func (o *keptOutbox) command(want int, args ...string) string {
	o.t.Helper()
	return o.Walrelay(o.t, want, args...)
}

// stream starts a relay and waits until it streams.
func (o *keptOutbox) stream() *fixture.Binary {
	o.t.Helper()
	b := o.Binary(o.t)
	fixture.Await(o.t, "the relay streams", func() bool { return strings.Contains(b.Log(), `"msg":"streaming"`) })
	return b
}

func (o *keptOutbox) await(want, sql string) {
	o.t.Helper()
	o.DB.Eventually(fixture.Within(o.t, fixture.Limit), o.t, want, sql)
}

func (o *keptOutbox) awaitDeadLetters(want string) {
	o.t.Helper()
	o.await(want,
		"SELECT coalesce(string_agg(payload::text || ' ' || letter_reason, ', ' ORDER BY letter), '') FROM outbox_dead_letter WHERE letter_done_at IS NULL")
}

// expect waits for the last of the payloads and requires exactly this sequence on the topic.
func (o *keptOutbox) expect(want ...int) {
	o.t.Helper()
	last := strconv.Itoa(want[len(want)-1])
	records, err := o.consumer.Until(fixture.Within(o.t, fixture.Limit), func(all []*kgo.Record) bool {
		return slices.ContainsFunc(all, func(r *kgo.Record) bool { return string(r.Value) == last })
	})

	for i, r := range records[:min(len(records), len(want))] {
		if string(r.Value) != strconv.Itoa(want[i]) {
			o.t.Fatalf("record %d is %s, want %d", i, r.Value, want[i])
		}
	}
	if err != nil || len(records) != len(want) {
		o.t.Fatalf("%d records, want %d: %v", len(records), len(want), err)
	}
}

func sequence(from, to int) (all []int) {
	for n := from; n <= to; n++ {
		all = append(all, n)
	}
	return all
}
