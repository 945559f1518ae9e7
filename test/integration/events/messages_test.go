// The files messages_*_test.go test events that are written as logical messages, on real servers. The matrix combines
// them with the other features.

package events

import (
	"encoding/hex"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

func newFixture(t *testing.T, opts ...fixture.Option) *fixture.Fixture {
	t.Helper()
	return fixture.New(t, append(opts, fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "keep"),
		fixture.Set("RELAY_KEEP_DEAD_LETTERS", "true"), fixture.Set("REPLICATION_MESSAGE_PREFIX", "outbox"), fixture.Set("KAFKA_TOPIC_PARTITIONS", "1"))...)
}

// eventJSON returns a valid message. Further fields replace earlier ones.
func eventJSON(key, payload string, fields ...string) string {
	return fmt.Sprintf(`{"event_id": "%s", "aggregate_type": "Order", "aggregate_id": %q, "event_type": "Created", "payload": %s}`,
		oracle.NewID(), key, strings.Join(append([]string{payload}, fields...), ", "))
}

func emitSQL(transactional bool, prefix, content string) string {
	return fmt.Sprintf(`SELECT pg_logical_emit_message(%t, '%s', '\x%x'::bytea);`, transactional, prefix, content)
}

func emit(t *testing.T, f *fixture.Fixture, contents ...string) {
	t.Helper()
	for _, content := range contents {
		f.DB.Exec(t, emitSQL(true, "outbox", content))
	}
}

func insertSQL(payload string) string {
	return "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', 'a', 'Created', '" + payload + "');"
}

func expectValues(t *testing.T, f *fixture.Fixture, want ...string) {
	t.Helper()
	var got []string
	for _, r := range f.Events(t, len(want)) {
		got = append(got, string(r.Value))
	}
	if fmt.Sprintf("%q", got) != fmt.Sprintf("%q", want) {
		t.Errorf("Kafka has %q, want %q", got, want)
	}
}

func awaitDeadLetters(t *testing.T, f *fixture.Fixture, want int) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, fmt.Sprint(want), "SELECT count(*) FROM outbox_dead_letter WHERE letter_done_at IS NULL")
}

func awaitInactiveSlot(t *testing.T, f *fixture.Fixture) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "false", "SELECT active::text FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")
}

func TestRowsAndMessagesShareTheCommitOrder(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		f := newFixture(t, fixture.On(server))
		f.UseRelayRole(t)
		r := f.Relay(t).Ready(t)
		message := func(payload string) string { return emitSQL(true, "outbox", eventJSON("a", payload)) }
		late := f.DB.Connect(t)
		if _, err := late.Exec(t.Context(), "BEGIN;"+message("5")); err != nil {
			t.Fatal(err)
		}

		f.DB.Exec(t, "BEGIN;"+message("0")+emitSQL(false, "outbox", eventJSON("a", "0"))+"ROLLBACK")
		f.DB.Exec(t, "BEGIN;"+message("1")+insertSQL("2")+"SAVEPOINT s;"+message("0")+insertSQL("0")+"ROLLBACK TO s;"+
			emitSQL(true, "other", eventJSON("a", "0"))+message("3")+"RELEASE s;"+insertSQL("4")+"COMMIT")
		if _, err := late.Exec(t.Context(), "COMMIT"); err != nil {
			t.Fatal(err)
		}
		expectValues(t, f, "1", "2", "3", "4", "5")
		if n := r.Metric(t, "walrelay_messages_ignored_total"); n != 1 || !strings.Contains(r.Log(), "not transactional") {
			t.Errorf("%v messages are counted as ignored, want 1 and a warning\n%s", n, r.Log())
		}
		r.Stop(t)
	})
}

func TestInvalidMessagesBecomeDeadLettersWithTheirBytes(t *testing.T) {
	t.Parallel()
	harness.EachVersion(t, func(t *testing.T, server *harness.Server) {
		f := newFixture(t, fixture.On(server))
		r := f.Relay(t).Ready(t)
		text := []string{
			"", "not JSON", `{"aggregate_id": "b", "payload": "it's \"quoted\" \\"}`, eventJSON("c", "1", `"event_type": {}`),
			eventJSON("d", strings.Repeat("[", 20_000)+strings.Repeat("]", 20_000)), eventJSON("e", "1", `"topic": "\u0000"`),
		}

		binary := []string{eventJSON("f", "\"\xff\""), "\x00"}
		emit(t, f, text...)
		emit(t, f, binary...)
		emit(t, f, eventJSON("c", "2"), eventJSON("a", "3"))
		expectValues(t, f, "3")
		awaitDeadLetters(t, f, len(text)+len(binary)+1)

		for _, content := range binary {
			text = append(text, `\x`+hex.EncodeToString([]byte(content)))
		}
		const stored = "SELECT string_agg(letter_rest ->> 'message', '|' ORDER BY letter) FROM outbox_dead_letter WHERE letter_reason = 'poison'"
		if got := f.DB.Text(t, stored); got != strings.Join(text, "|") {
			t.Errorf("the dead letters have the messages %.2000q", got)
		}

		// A retry must not publish what is left of them. One that the operator completes is published in order.
		fixture.Command(t, f.Environ(), "dead-letter", "retry").Code(t)
		awaitDeadLetters(t, f, len(text)+1)
		const ofC = " WHERE letter_key = 'c' AND letter_reason = 'poison'"
		id := f.DB.Text(t, "UPDATE outbox_dead_letter SET aggregate_type = 'Order', event_type = 'Created', payload = '1'"+ofC+" RETURNING event_id")
		f.Walrelay(t, 0, "dead-letter", "retry", "--event-id", id)
		expectValues(t, f, "3", "1", "2")
		r.Stop(t)
	})
}

// The relay publishes values that the table's columns would reject or normalise, so a pause must keep them.
func TestPausedMessageKeepsItsRecord(t *testing.T) {
	t.Parallel()
	f := newFixture(t, fixture.Set("ROUTER_HEADERS", "size"))
	f.DB.Exec(t, "CREATE TYPE size AS ENUM ('small'); ALTER TABLE outbox ALTER aggregate_id TYPE varchar(2), ADD size size, ALTER id TYPE int")
	f.DB.Exec(t, "ALTER TABLE outbox RENAME payload TO body")
	f.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
	r := f.Relay(t).Ready(t)
	const body = `{"b":1e1000000,  "a": "\u0000"}`
	message := func() string {
		return strings.Replace(eventJSON("too long", body, `"size": "huge"`, `"created_at": "2026-01-02T03:04:05Z"`), "payload", "body", 1)
	}

	emit(t, f, message())
	expectValues(t, f, body)
	topic := f.Service + ".order.created"
	f.Walrelay(t, 0, "pause", "--topic", topic)
	emit(t, f, message())
	awaitDeadLetters(t, f, 1)
	if shown := f.Walrelay(t, 0, "dead-letter", "show", f.DB.Text(t, "SELECT event_id FROM outbox_dead_letter")); !strings.Contains(shown, "1e1000000") {
		t.Errorf("dead-letter show lacks the payload:\n%s", shown)
	}

	f.Walrelay(t, 0, "resume", "--topic", topic)
	expectValues(t, f, body, body)
	for _, record := range f.Events(t, 2) {
		size, _ := harness.HeaderOf(record, "size")
		created, _ := harness.HeaderOf(record, "created_at")
		if string(record.Key) != "too long" || size != "huge" || created != "2026-01-02T03:04:05Z" {
			t.Errorf("key %q and headers %s", record.Key, record.Headers)
		}
	}
	r.Stop(t)
}

func TestMessageIsRepairedLikeARow(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.Relay(t).Ready(t)
	emit(t, f, eventJSON("a", "1", `"topic": "bad topic"`), eventJSON("a", "2"))
	awaitDeadLetters(t, f, 2)
	f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE topic = 'bad topic'")
	f.Walrelay(t, 0, "dead-letter", "retry")
	expectValues(t, f, "1", "2")
	r.Stop(t)
}

func TestMessagesSurviveChangesOfTheTable(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	r := f.Relay(t).Ready(t)
	emit(t, f, eventJSON("a", "1"))
	expectValues(t, f, "1")
	f.DB.Exec(t, "ALTER TABLE outbox ADD tenant text;"+emitSQL(true, "outbox", eventJSON("a", "2", `"tenant": "acme"`)))
	expectValues(t, f, "1", "2")

	// The field of a dropped column is ignored if it cannot belong to another one.
	f.DB.Exec(t, "ALTER TABLE outbox DROP tenant")
	r.Stop(t)
	emit(t, f, eventJSON("a", "3", `"tenant": "acme", "headers": null, "topic": null, "partition_key": null`))
	r = f.Relay(t).Ready(t)
	expectValues(t, f, "1", "2", "3")

	// A field follows its column to a new name, in the backlog and later.
	r.Stop(t)
	emit(t, f, eventJSON("a", "4"))
	f.DB.Exec(t, "ALTER TABLE outbox RENAME payload TO body")
	f.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
	r = f.Relay(t).Ready(t)
	emit(t, f, eventJSON("a", "5"), strings.Replace(eventJSON("a", "6"), "payload", "body", 1))
	expectValues(t, f, "1", "2", "3", "4", "5", "6")

	// A misspelt payload must not become a tombstone.
	emit(t, f, strings.Replace(eventJSON("a", "7"), "payload", "bodie", 1))
	awaitDeadLetters(t, f, 1)
	r.Stop(t)
}

func TestOversizedMessageHaltsTheRelayWithAWayPast(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	first := f.Binary(t).Ready(t)
	const large = "SELECT pg_logical_emit_message(true, '%s', repeat('x', 100000000))"
	f.DB.Exec(t, fmt.Sprintf(large, "other"))
	emit(t, f, eventJSON("a", "1"))
	expectValues(t, f, "1")
	if peak := fixture.PeakMemory(first.Pid()); peak > 72<<20 {
		t.Errorf("%d MiB were resident", peak>>20)
	}

	f.DB.Exec(t, fmt.Sprintf(large, "outbox"))
	emit(t, f, eventJSON("a", "2"))
	code := first.Code(t)
	advance := regexp.MustCompile(`SELECT pg_catalog.pg_replication_slot_advance\(.*? \+ 1\)`).FindString(first.Log())
	if code != 1 || advance == "" || !strings.Contains(first.Log(), "cannot be published: the message has 100000000 bytes") {
		t.Fatalf("exit code %d\n%s", code, first.Log())
	}
	awaitInactiveSlot(t, f)

	f.DB.Exec(t, advance)
	second := f.Binary(t).Ready(t)
	expectValues(t, f, "1", "2")
	second.Stop(t)
}

func TestRelayWithoutThePrefixIsRefused(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.Relay(t).Ready(t).Stop(t)
	emit(t, f, eventJSON("a", "1"))

	var forget string
	for _, prefix := range []string{"", "other"} {
		f.Setenv("REPLICATION_MESSAGE_PREFIX", prefix)
		err := f.Relay(t).Wait(t)
		if err == nil || !strings.Contains(err.Error(), "REPLICATION_MESSAGE_PREFIX=outbox") {
			t.Fatalf("with the prefix %q: %v", prefix, err)
		}
		forget = err.Error()[strings.Index(err.Error(), "DELETE FROM"):]
	}

	f.Setenv("REPLICATION_MESSAGE_PREFIX", "outbox")
	r := f.Relay(t).Ready(t)
	expectValues(t, f, "1")
	r.Stop(t)
	f.DB.Exec(t, forget+";"+insertSQL("2"))
	f.Setenv("REPLICATION_MESSAGE_PREFIX", "")
	r = f.Relay(t).Ready(t)
	expectValues(t, f, "1", "2")
	r.Stop(t)
}

func TestLostSlotIsReportedAsAnIncompleteGap(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.Relay(t).Ready(t).Stop(t)
	emit(t, f, eventJSON("a", "1"))
	awaitInactiveSlot(t, f)

	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")
	r := f.Relay(t).Ready(t)
	emit(t, f, eventJSON("a", "2"))
	expectValues(t, f, "2")
	r.Stop(t)
	if !strings.Contains(r.Log(), "incomplete") || !strings.Contains(r.Log(), "must resend logical messages") {
		t.Errorf("the loss is not reported:\n%s", r.Log())
	}
}

func TestAdviceThatDropsTheSlotNamesTheMessages(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.Relay(t).Ready(t).Stop(t)
	awaitInactiveSlot(t, f)

	f.DB.Exec(t, insertSQL("1"))
	if output := f.Walrelay(t, 0, "slot", "drop", "--yes"); !strings.Contains(output, "logical messages: they are LOST") {
		t.Errorf("slot drop does not warn:\n%s", output)
	}
	if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), "logical messages that the slot held cannot be recovered") {
		t.Errorf("the recovery advice does not warn: %v", err)
	}
}

func TestTableThatCannotHoldEveryMessageIsRefused(t *testing.T) {
	t.Parallel()
	for problem, change := range map[string]string{
		"NOT NULL domain":      "CREATE DOMAIN kind AS text NOT NULL; ALTER TABLE outbox ALTER event_type TYPE kind",
		"that can hold a UUID": "ALTER TABLE outbox ALTER event_id DROP DEFAULT, ALTER event_id TYPE varchar(20)",
		"encoding LATIN1":      "",
		"is generated":         "ALTER TABLE outbox DROP partition_key, ADD partition_key text GENERATED ALWAYS AS (payload ->> 'key') STORED",
	} {
		var opts []fixture.Option
		if change == "" {
			opts = append(opts, fixture.Encoded("LATIN1"))
		}
		f := newFixture(t, opts...)
		f.DB.Exec(t, change)
		if err := f.Relay(t).Wait(t); err == nil || !strings.Contains(err.Error(), problem) {
			t.Errorf("got %v, want a refusal that names %q", err, problem)
		}
	}
}
