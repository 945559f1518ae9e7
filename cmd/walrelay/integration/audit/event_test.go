package audit

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// execute runs the program with the fixture's settings, and returns its exit code and output.
func execute(t *testing.T, f *fixture.Fixture, args ...string) (int, string) {
	t.Helper()
	b := fixture.Command(t, append(f.Environ(), "LOG_LEVEL=error"), args...)
	return b.Code(t), b.Log()
}

// find runs audit --event-id, and checks the event's state and the exit code.
func find(t *testing.T, f *fixture.Fixture, id string, want audit.EventState) (e audit.Event) {
	t.Helper()
	code, text := execute(t, f, "audit", "--json", "--event-id", id)
	if err := json.Unmarshal([]byte(text[max(0, strings.Index(text, "{\n")):]), &e); err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	if e.State != want || (code == 0) != (want == audit.OnKafka) {
		t.Errorf("want the state %s; exit code %d:\n%s", want, code, text)
	}
	return e
}

// insertEvent writes an event, with one further column, and returns its id.
func insertEvent(t *testing.T, f *fixture.Fixture, key, column, value string) string {
	t.Helper()
	return f.DB.Text(t, fmt.Sprintf("INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, %s) "+
		"VALUES ('Order', '%s', 'Placed', '{}', %s) RETURNING event_id", column, key, value))
}

func TestWhereIsMyEvent(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	admin := f.Config(t).Database.URL
	r := f.Relay(t).Ready(t)
	insertEvent(t, f, "a", "topic", "NULL")
	published := insertEvent(t, f, "a", "topic", "NULL")
	changed := insertEvent(t, f, "b", "topic", "NULL")
	poison := insertEvent(t, f, "c", "topic", "'not a topic'")
	blocked := insertEvent(t, f, "c", "topic", "NULL")
	discarded := insertEvent(t, f, "d", "topic", "'not a topic'")
	f.Settled(t)

	for _, args := range [][]string{{"dead-letter", "discard", "--yes", "--event-id", discarded}, {"pause", "--topic", f.Service + ".paused"}} {
		if code, text := execute(t, f, args...); code != 0 {
			t.Fatal(text)
		}
	}

	paused := insertEvent(t, f, "e", "topic", "'"+f.Service+".paused'")
	f.Settled(t)
	r.Stop(t)
	pending := insertEvent(t, f, "f", "topic", "NULL")
	missing := insertEvent(t, f, "g", "published_at", "now()")
	f.DB.Exec(t, `UPDATE outbox SET payload = '{"a": 1}' WHERE aggregate_id = 'b'`)

	f.UseRelayRole(t)
	got := find(t, f, strings.ToUpper(published), audit.OnKafka)
	for _, record := range f.ReadAll(t) {
		at := audit.Location{Topic: record.Topic, Partition: record.Partition, Offset: record.Offset}
		if string(record.Headers[0].Value) == published && (len(got.Locations) != 1 || got.Locations[0] != at) {
			t.Errorf("got %+v, want %+v", got.Locations, at)
		}
	}

	find(t, f, missing, audit.Missing)
	if got := find(t, f, changed, audit.Mismatched); got.Differs != "value" {
		t.Errorf("got %+v", got)
	}

	f.Setenv("DATABASE_URL", admin)
	down := harness.NewProxy(t)
	down.Refuse()
	f.Setenv("KAFKA_BROKERS", down.Addr()) // the other states need only PostgreSQL
	find(t, f, "00000000-0000-0000-0000-000000000001", audit.NoRow)
	find(t, f, pending, audit.Pending)
	find(t, f, paused, audit.Paused)
	find(t, f, discarded, audit.Discarded)
	if got := find(t, f, poison, audit.DeadLettered); !strings.Contains(got.Error, "not a topic") {
		t.Errorf("got %+v", got)
	}

	find(t, f, blocked, audit.Blocked)
	if _, text := execute(t, f, "audit", "--event-id", blocked); !strings.Contains(text, "walrelay dead-letter show "+poison) {
		t.Errorf("the text does not name the dead letter:\n%s", text)
	}
	if code, text := execute(t, f, "audit", "--event-id", "it's no uuid"); code != 2 {
		t.Errorf("an invalid id: exit code %d: %s", code, text)
	}
}

// With keep, the age of a row does not show whether it is published.
func TestEventOfAKeptRowIsPendingUntilTheSlotPassesIt(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_AFTER_PUBLISH", "keep"), fixture.Set("RELAY_EXISTING_ROWS", "skip"))
	skipped := insertEvent(t, f, "a", "topic", "NULL")
	f.Relay(t).Ready(t).Stop(t)
	old := insertEvent(t, f, "a", "created_at", "now() - interval '1 hour'")
	find(t, f, old, audit.Pending)
	f.Relay(t).Ready(t)
	f.Events(t, 1)

	find(t, f, old, audit.OnKafka)
	fixture.Await(t, "the skipped row is missing", func() bool { // it is pending for as long as the slot lags
		_, text := execute(t, f, "audit", "--event-id", skipped)
		return strings.Contains(text, "MISSING")
	})
}

func TestBinaryKeyIsPublishedByteForByte(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode), fixture.Set("OUTBOX_COLUMN_PARTITION_KEY", "partition_key"))
			f.DB.Exec(t, "ALTER TABLE outbox DROP partition_key, ADD partition_key bytea")
			f.Relay(t).Ready(t)
			f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, partition_key, topic) VALUES
				('Order', '1', 'Placed', '1', '\x00ff5c', 'not a topic'), ('Order', '2', 'Placed', '2', '\x00ff5c', NULL),
				('Order', '3', 'Placed', '3', '', NULL), ('Order', '4', 'Placed', '4', NULL, NULL), ('Order', '5', 'Placed', '5', 'order-42', NULL)`)
			f.Settled(t)

			find(t, f, f.DB.Text(t, "SELECT event_id FROM outbox WHERE payload = '2'"), audit.Blocked)
			f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL; UPDATE outbox SET topic = NULL")
			if code, text := execute(t, f, "dead-letter", "retry"); code != 0 {
				t.Fatal(text)
			}

			want := map[string]string{"1": "\x00\xff\\", "2": "\x00\xff\\", "3": "", "4": "4", "5": "order-42"}
			for _, record := range f.Events(t, len(want)) {
				if record.Key == nil || string(record.Key) != want[string(record.Value)] {
					t.Errorf("event %s has the key %q", record.Value, record.Key)
				}
			}
			auditLastHour(t, f)

			f.Setenv("RELAY_SHARDS", "2")
			if code, text := execute(t, f, "reshard", "2"); code == 0 || !strings.Contains(text, "the column is bytea") {
				t.Errorf("reshard: exit code %d: %s", code, text)
			}
		})
	}
}

func TestAuditOfOneAggregate(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t).Ready(t)
	insertEvent(t, f, "it''s 44", "topic", "NULL")
	insertEvent(t, f, "45", "topic", "NULL")
	poison := insertEvent(t, f, "it''s 44", "topic", "'not a topic'")
	f.Settled(t)
	r.Stop(t)
	missing := insertEvent(t, f, "it''s 44", "published_at", "now()")

	code, text := execute(t, f, "audit", "--aggregate-id", "it's 44")
	fixture.Contains(t, text, "2  published", "1  on Kafka", "1  MISSING", "missing\n  "+missing, "not published\n  "+poison)
	if code != 1 || strings.Contains(text, "comparing") {
		t.Errorf("want exit code 1 and no progress, got %d:\n%s", code, text)
	}
	if code, text := execute(t, f, "audit", "--aggregate-id", "45"); code != 0 || !strings.Contains(text, "1  published") {
		t.Errorf("want only the delivered event of another aggregate, got exit code %d:\n%s", code, text)
	}

	for _, args := range [][]string{{"audit", "--aggregate-id", ""}, {"audit", "--aggregate-id", "45", "--event-id", missing}} {
		if code, text := execute(t, f, args...); code != 2 {
			t.Errorf("%q: want a usage error, got exit code %d:\n%s", args, code, text)
		}
	}
}

// PostgreSQL extracts no field from a json value that has \u0000 anywhere.
func TestEventWithAKeyThatSQLCannotRead(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "OUTBOX_COLUMN_PARTITION_KEY", "meta.order")
	f.DB.Exec(t, `ALTER TABLE outbox ADD meta json DEFAULT '{"note": "\u0000", "order": "7"}'`)
	publish(t, f, insert(1, "'a'", "'{}'"))

	find(t, f, f.DB.Text(t, "SELECT event_id FROM outbox"), audit.OnKafka)
	listEvents(t, f, "on_kafka")
}
