// The files mark_*_test.go test walrelay migrate mark and the order column on real servers.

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
	"walrelay/test/staterow"
)

const (
	uuidColumn = "id uuid PRIMARY KEY DEFAULT gen_random_uuid()"
	byHash     = "PARTITION BY HASH (id); CREATE TABLE part0 PARTITION OF outbox FOR VALUES WITH (MODULUS 2, REMAINDER 0); " +
		"CREATE TABLE part1 PARTITION OF outbox FOR VALUES WITH (MODULUS 2, REMAINDER 1)"

	storedSettingSQL = "SELECT snapshot::json->>'after_publish' FROM walrelay_state WHERE shard = " + staterow.Settings
)

// markOutbox is a table without published_at that a relay publishes with keep. Commands run as its owner, and
// relays with the minimal role. Its payloads are numbers, and its topic has one partition.
type markOutbox struct {
	*fixture.Fixture
	t        *testing.T
	consumer *harness.Consumer
	role     string // DATABASE_URL of the relay, once its privileges are fixed
}

// newMarkOutbox creates the table from its first columns and the SQL that follows its definition.
func newMarkOutbox(t *testing.T, columns, more string, settings ...string) *markOutbox {
	t.Parallel()
	f := fixture.New(t, fixture.Bare())
	o := &markOutbox{Fixture: f, t: t}
	topic := f.Service + ".order.created"
	o.set(append([]string{"RELAY_MODE=wal", "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", "OUTBOX_COLUMN_EVENT_ID=-",
		"REPLICATION_PUBLICATION=events"}, settings...)...)
	o.exec("CREATE TABLE outbox (" + columns + `, aggregate_type text DEFAULT 'Order', aggregate_id text DEFAULT 'a', event_type text DEFAULT 'OrderCreated',
		payload jsonb, topic text) ` + more)
	o.command(0, "migrate", "up")
	f.Grant(t)
	o.role = harness.SecureURL(f.DB.URL(), f.Role())
	if _, err := kadm.NewClient(f.Kafka.Client(t)).CreateTopic(t.Context(), 1, 1, nil, topic); err != nil {
		t.Fatal(err)
	}
	o.consumer = f.Kafka.Consume(t, topic)
	return o
}

func (o *markOutbox) set(settings ...string) {
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		o.Setenv(name, value)
	}
}

func (o *markOutbox) exec(sql string) { o.t.Helper(); o.DB.Exec(o.t, sql) }

func (o *markOutbox) insert(from, to int) {
	o.t.Helper()
	o.exec(fmt.Sprintf("INSERT INTO outbox (payload) SELECT to_jsonb(n) FROM generate_series(%d, %d) n", from, to))
}

func (o *markOutbox) await(want, sql string) {
	o.t.Helper()
	o.DB.Eventually(fixture.Within(o.t, fixture.Limit), o.t, want, sql)
}

func (o *markOutbox) start(args ...string) *fixture.Binary {
	return fixture.Command(o.t, o.Environ(), args...)
}

// command requires the exit code and returns the output.
func (o *markOutbox) command(want int, args ...string) string {
	o.t.Helper()
	return o.expectExitCode(want, o.start(args...))
}

func (o *markOutbox) expectExitCode(want int, b *fixture.Binary) string {
	o.t.Helper()
	if code := b.Code(o.t); code != want {
		o.t.Fatalf("exit code %d, want %d\n%s", code, want, b.Log())
	}
	return b.Log()
}

// adopt applies the settings in the output of migrate mark.
func (o *markOutbox) adopt(output string) {
	for line := range strings.Lines(output) {
		if !strings.HasPrefix(line, "#") {
			o.set(strings.TrimSpace(line))
		}
	}
}

// startRelay starts a relay without granting it anything.
func (o *markOutbox) startRelay() *fixture.Binary {
	return fixture.Command(o.t, append(o.Environ(), "DATABASE_URL="+o.role), "run")
}

// relay is like startRelay, but waits until the relay is ready.
func (o *markOutbox) relay() *fixture.Binary {
	o.t.Helper()
	return o.startRelay().Ready(o.t)
}

// leaveKeep is like relay, but waits until the relay has completed the change to mark.
func (o *markOutbox) leaveKeep() *fixture.Binary {
	o.t.Helper()
	b := o.relay()
	o.await("mark", storedSettingSQL)
	return b
}

func (o *markOutbox) dropSlot() {
	o.t.Helper()
	o.await("0", "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND active")
	o.exec("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()")
}

// stream is like relay, but waits until the relay has recorded its slot.
func (o *markOutbox) stream() *fixture.Binary {
	o.t.Helper()
	b := o.relay()
	o.logs(b, `"msg":"streaming"`)
	return b
}

func (o *markOutbox) logs(b *fixture.Binary, text string) {
	o.t.Helper()
	fixture.Await(o.t, text, func() bool { return strings.Contains(b.Log(), text) })
}

// expect requires exactly these payloads on the topic, and returns their records.
func (o *markOutbox) expect(want ...int) []*kgo.Record {
	o.t.Helper()
	records, err := o.consumer.Until(fixture.Within(o.t, fixture.Limit), func(all []*kgo.Record) bool { return len(all) >= len(want) })
	var got []int
	for _, r := range records {
		n, _ := strconv.Atoi(string(r.Value))
		got = append(got, n)
	}
	if err != nil || !slices.Equal(got, want) {
		o.t.Fatalf("got %v and error %v, want %v", got, err, want)
	}
	return records
}

func containsWords(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), want) {
			t.Errorf("%q is missing from:\n%s", want, text)
		}
	}
}

func lacks(t *testing.T, text string, unwanted ...string) {
	t.Helper()
	for _, s := range unwanted {
		if strings.Contains(strings.Join(strings.Fields(text), " "), s) {
			t.Errorf("unexpected %q in:\n%s", s, text)
		}
	}
}
