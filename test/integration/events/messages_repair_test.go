package events

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// newDebeziumTable returns an outbox whose row id is its event id, with settings that require no column but that.
func newDebeziumTable(t *testing.T, payload string) *fixture.Fixture {
	t.Helper()
	f := newFixture(t, fixture.Bare(), fixture.Set("ROUTER_FORMAT", "debezium"), fixture.Set("OUTBOX_COLUMN_EVENT_ID", "-"))
	f.Setenv("ROUTER_TOPIC", f.Service+".orders")
	f.DB.Exec(t, "CREATE TABLE outbox (id uuid PRIMARY KEY, aggregate_type text, aggregate_id text, event_type text, payload "+payload+")")
	f.Walrelay(t, 0, "migrate", "up")
	return f
}

func validWithID(id, key string, n int) string {
	return fmt.Sprintf(`{"id": %q, "aggregate_type": "Order", "aggregate_id": %q, "event_type": "Created", "payload": {"n": %d}}`, id, key, n)
}

func invalidWithID(id, key string) string {
	return strings.Replace(validWithID(id, key, 0), `"Created"`, "{}", 1)
}

// expectNumbers checks the payloads of validWithID, whatever the format makes of their JSON.
func expectNumbers(t *testing.T, f *fixture.Fixture, want ...string) {
	t.Helper()
	var got []string
	for _, r := range f.ReadAll(t) {
		got = append(got, strings.Trim(string(r.Value), `{}"\n: `))
	}
	if fmt.Sprintf("%q", got) != fmt.Sprintf("%q", want) {
		t.Errorf("Kafka has %q, want %q", got, want)
	}
}

func shownColumns(t *testing.T, f *fixture.Fixture, id string) map[string]*string {
	t.Helper()
	var shown struct{ Columns map[string]*string }
	if err := json.Unmarshal([]byte(f.Walrelay(t, 0, "dead-letter", "show", id, "--json")), &shown); err != nil {
		t.Fatal(err)
	}
	return shown.Columns
}

func TestEditOfAMessageTakesEffect(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		f := newFixture(t, fixture.On(server))
		f.Relay(t).Ready(t)
		const unnormalised = `{"b":1,  "a":2}`
		emit(t, f, eventJSON("a", `{"n":1,"pdf":"x"}`, `"topic": "bad topic"`, `"headers": {"tenant": "acme"}`), eventJSON("a", unnormalised), eventJSON("a", "3"))
		awaitDeadLetters(t, f, 3)

		edited := f.DB.Text(t, "UPDATE outbox_dead_letter SET payload = payload - 'pdf', headers = NULL, topic = NULL WHERE topic IS NOT NULL RETURNING event_id")
		f.DB.Exec(t, "UPDATE outbox_dead_letter SET payload = NULL WHERE payload = '3'")
		if c := shownColumns(t, f, edited); *c["payload"] != `{"n": 1}` || c["headers"] != nil {
			t.Errorf("dead-letter show has the payload %s and the headers %v", *c["payload"], c["headers"])
		}

		f.Walrelay(t, 0, "dead-letter", "retry")
		expectValues(t, f, `{"n": 1}`, unnormalised, "")
		if _, found := harness.HeaderOf(f.Events(t, 3)[0], "tenant"); found {
			t.Error("the record has the header that was removed")
		}
	})
}

func TestRetryDoesNotPublishAnInvalidMessage(t *testing.T) {
	t.Parallel()
	for _, payload := range []string{"jsonb", "text"} {
		for _, writer := range []string{"current", fixture.LatestRelease, fixture.FirstMessageRelease} {
			t.Run(payload+" "+writer, func(t *testing.T) {
				t.Parallel()
				f := newDebeziumTable(t, payload)
				path := fixture.Build(t)
				if writer != "current" {
					path = fixture.Release(t, writer)
				}

				first := fixture.Program(t, path, f.Environ(), "run").Ready(t)
				invalid := invalidWithID(oracle.NewID().String(), "a")
				emit(t, f, invalid, validWithID(oracle.NewID().String(), "a", 2), invalidWithID(oracle.NewID().String(), "a"), "not JSON")
				awaitDeadLetters(t, f, 4)
				first.Stop(t)

				f.Relay(t).Ready(t)
				fixture.Command(t, f.Environ(), "dead-letter", "retry").Code(t)
				awaitDeadLetters(t, f, 4)

				id := f.DB.Text(t, "SELECT id FROM outbox_dead_letter ORDER BY letter LIMIT 1")
				if c := shownColumns(t, f, id); c["payload"] != nil || c["letter_message"] == nil || *c["letter_message"] != invalid {
					t.Errorf("dead-letter show has the columns %v", c)
				}

				f.DB.Exec(t, `UPDATE outbox_dead_letter SET payload = '{"n": 1}' WHERE id = '`+id+"'")
				fixture.Command(t, f.Environ(), "dead-letter", "retry").Code(t)
				f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "poison poison",
					"SELECT string_agg(letter_reason, ' ') FROM outbox_dead_letter WHERE letter_done_at IS NULL")
				expectNumbers(t, f, "1", "2")
			})
		}
	}
}

func TestCorrectedMessageWithTheSameIDIsPublished(t *testing.T) {
	t.Parallel()
	f := newDebeziumTable(t, "jsonb")
	r := f.Relay(t).Ready(t)
	discarded := oracle.NewID().String()
	waiting := oracle.NewID().String()
	again := oracle.NewID().String()
	emit(t, f, invalidWithID(discarded, "a"), invalidWithID(again, "b"), invalidWithID(waiting, "c"))
	awaitDeadLetters(t, f, 3)

	f.Walrelay(t, 0, "dead-letter", "discard", "--event-id", discarded, "--event-id", again, "--yes")
	emit(t, f, validWithID(discarded, "a", 1), invalidWithID(again, "b"))
	awaitDeadLetters(t, f, 2)
	emit(t, f, validWithID(waiting, "c", 2))
	awaitDeadLetters(t, f, 1)

	r.Stop(t) // both versions wait in the slot
	both := oracle.NewID().String()
	emit(t, f, invalidWithID(both, "d"), validWithID(both, "d", 3))
	f.Relay(t).Ready(t)
	f.More(t, 3)
	awaitDeadLetters(t, f, 1)
	expectNumbers(t, f, "1", "2", "3")
}

// A message has no row, and the partitions of a table each record the default of a new column.
func TestAddedColumnReachesAPausedMessage(t *testing.T) {
	t.Parallel()
	f := newFixture(t, fixture.Partitioned())
	r := f.Relay(t).Ready(t)
	topic := f.Service + ".order.created"
	f.Walrelay(t, 0, "pause", "--topic", topic)
	emit(t, f, eventJSON("a", "1"))
	awaitDeadLetters(t, f, 1)
	r.Stop(t)
	f.DB.Exec(t, `ALTER TABLE outbox ADD tenants text[] DEFAULT '{acme,"b c"}'`)
	f.Setenv("ROUTER_HEADERS", "tenants")
	f.Relay(t).Ready(t)
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'Created', '2')")
	awaitDeadLetters(t, f, 2)

	f.Walrelay(t, 0, "resume", "--topic", topic)
	for _, record := range f.Events(t, 2) {
		if got, _ := harness.HeaderOf(record, "tenants"); got != `{acme,"b c"}` {
			t.Errorf("event %s has the header %q", record.Value, got)
		}
	}
}
