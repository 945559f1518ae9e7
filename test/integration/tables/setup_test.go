package tables

import (
	"fmt"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"walrelay/test/integration/fixture"
)

// outbox is a fixture whose events go to one partition and have a number as their payload.
type outbox struct {
	*fixture.Fixture
	t *testing.T
}

// newOutbox creates the default table, or one with these columns besides those of the event.
// settings are NAME=value.
func newOutbox(t *testing.T, mode, columns string, settings ...string) outbox {
	t.Helper()
	opts := []fixture.Option{fixture.Set("RELAY_MODE", mode), fixture.Set("POLLING_INTERVAL", "50ms"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1")}
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		opts = append(opts, fixture.Set(name, value))
	}
	if columns == "" {
		return outbox{fixture.New(t, opts...), t}
	}

	o := outbox{fixture.New(t, append(opts, fixture.Bare(), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"))...), t}
	o.exec("CREATE TABLE outbox (" + columns + ", aggregate_type text, aggregate_id text, event_type text, payload jsonb, topic text, published_at timestamptz)")
	o.run("migrate", "up")
	return o
}

func inBothModes(t *testing.T, test func(t *testing.T, mode string)) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) { t.Parallel(); test(t, mode) })
	}
}

func insert(key string, n int) string { return insertTo("NULL", key, n) }
func poison(key string, n int) string { return insertTo("'not a topic'", key, n) }

func insertTo(topic, key string, n int) string {
	return fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES ('Order', '%s', 'Created', '%d', %s);", key, n, topic)
}

func (o outbox) topic() string { return o.Service + ".order.created" }

// exec runs each argument in a transaction of its own.
func (o outbox) exec(transactions ...string) {
	o.t.Helper()
	for _, sql := range transactions {
		o.DB.Exec(o.t, sql)
	}
}

func (o outbox) await(want, sql string) {
	o.t.Helper()
	o.DB.Eventually(fixture.Within(o.t, fixture.Limit), o.t, want, sql)
}

func (o outbox) awaitDeadLetters(payloads string) {
	o.t.Helper()
	o.await(payloads, "SELECT coalesce(string_agg(payload::text, ' ' ORDER BY letter), '') FROM outbox_dead_letter WHERE letter_done_at IS NULL")
}

// lock runs query in an open transaction. The returned function runs more SQL in it and commits.
func (o outbox) lock(query string) (commit func(more string)) {
	conn := o.DB.Connect(o.t)
	run := func(sql string) {
		if _, err := conn.Exec(o.t.Context(), sql); err != nil {
			o.t.Fatal(err)
		}
	}
	run("BEGIN; " + query + " FOR UPDATE")
	return func(more string) { run(more + "COMMIT") }
}

// run runs a walrelay command that must succeed, and returns its output.
func (o outbox) run(args ...string) string {
	o.t.Helper()
	return o.Walrelay(o.t, 0, args...)
}

// expect checks the values on the topic, in order.
func (o outbox) expect(want string) []*kgo.Record {
	o.t.Helper()
	records, err := o.Consumer(o.t).Until(fixture.Within(o.t, fixture.Limit), func(all []*kgo.Record) bool { return len(all) >= len(strings.Fields(want)) })
	var values []string
	for _, r := range records {
		values = append(values, string(r.Value))
	}
	if got := strings.Join(values, " "); got != want {
		o.t.Fatalf("Kafka has %q, want %q (%v)", got, want, err)
	}
	return records
}

func header(r *kgo.Record, name string) string {
	for _, h := range r.Headers {
		if h.Key == name {
			return string(h.Value)
		}
	}
	return ""
}
