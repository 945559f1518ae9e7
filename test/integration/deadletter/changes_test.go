package deadletter

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// Dead letters from before and after a schema change are shown, copied and retried with their own
// values, in key order.
func TestSchemaChangeWithDeadLetters(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		dead := f.Service + ".dead"
		f.Setenv("RELAY_DEAD_LETTER_TOPIC", dead)
		f.Setenv("KAFKA_TOPIC_PARTITIONS", "1")
		f.DB.Exec(t, "ALTER TABLE outbox ALTER aggregate_id TYPE varchar(4), ADD note int")
		r := f.Relay(t).Ready(t)
		f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, partition_key, headers, topic, note)
			VALUES ('Order', '1', 'Created', '{"a": 1}', 'k', '{"traceparent": "old"}', 'no topic', 7)`)
		awaitDeadLetters(t, f, "k poison")
		r.Stop(t)
		f.DB.Exec(t,
			`ALTER TABLE outbox DROP created_at, ADD tenant text, ALTER payload TYPE bytea USING convert_to(payload::text, 'UTF8'), ALTER aggregate_id TYPE text;
			ALTER TABLE outbox RENAME id TO seq; ALTER TABLE outbox RENAME event_id TO uid; ALTER TABLE outbox RENAME payload TO body;
			ALTER TABLE outbox RENAME headers TO meta; ALTER TABLE outbox RENAME partition_key TO customer`)

		for role, column := range map[string]string{"ID": "seq", "EVENT_ID": "uid", "PAYLOAD": "body", "HEADERS": "meta", "PARTITION_KEY": "customer"} {
			f.Setenv("OUTBOX_COLUMN_"+role, column)
		}

		r = f.Relay(t).Ready(t)
		f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, body, customer, meta, tenant) `+
			`VALUES ('Order', '12345678', 'Created', '\x6869', 'k', '{"traceparent": "new"}', 't1')`)
		awaitDeadLetters(t, f, "k poison", "k behind")

		same(t, copies(t, f, dead, 2), `k={"a": 1} poison unroutable `+f.Service+".order.created old", "k=hi behind "+f.Service+".order.created new")
		for i, want := range []string{"Created, 7, {\"a\": 1}", "12345678, t1, \\x6869"} {
			id := f.DB.Text(t, "SELECT event_id FROM outbox_dead_letter WHERE letter_reason = '"+[]string{"poison", "behind"}[i]+"'")
			fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "show", id), strings.Split(want, ", ")...)
		}

		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)
		same(t, copies(t, f, f.Service+".order.created", 2), `k={"a": 1} old`, "k=hi new")
		r.Stop(t)
	})
}

// A table without migration 0006 is refused by the relay and by the commands, with the command that upgrades it.
func TestDeadLetterTableWithoutRestIsRefused(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		f.DB.Exec(t, "ALTER TABLE outbox_dead_letter DROP letter_rest; DELETE FROM walrelay_migrations WHERE version = 6")
		want := []string{"outbox_dead_letter is too old", "walrelay migrate up"}
		fixture.Contains(t, fmt.Sprint(f.Relay(t).Wait(t)), want...)
		fixture.Contains(t, f.Walrelay(t, 1, "dead-letter", "list"), want...)
		fixture.Contains(t, f.Walrelay(t, 1, "doctor"), want...)

		f.Walrelay(t, 0, "migrate", "up")
		r := f.Relay(t).Ready(t)
		commit(t, f.Writer(t), poison("a"))
		awaitDeadLetters(t, f, "a poison")
		r.Stop(t)
	})
}

// Dead-lettering works with renamed outbox columns.
func TestDeadLettersOfRenamedOutboxColumns(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		f.DB.Exec(t, `ALTER TABLE outbox RENAME payload TO body; ALTER TABLE outbox RENAME partition_key TO customer`)
		f.Setenv("KAFKA_TOPIC_PARTITIONS", "1")
		f.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
		f.Setenv("OUTBOX_COLUMN_PARTITION_KEY", "customer")
		r := f.Relay(t).Ready(t)
		f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, body, customer, topic) `+
			`VALUES ('Order', '1', 'Created', '1', 'k', 'no topic'), ('Order', '2', 'Created', '2', 'k', NULL)`)
		awaitDeadLetters(t, f, "k poison", "k behind")

		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL, letter_topic = NULL") // as an older release wrote it
		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)
		same(t, copies(t, f, f.Service+".order.created", 2), "k=1", "k=2")
		r.Stop(t)
	})
}

// A dead letter blocks only its own topic and key, or its key on all topics if its topic cannot be
// determined. Keys may be empty or very long.
func TestOnlyTheSameTopicAndKeyWait(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		r := f.Relay(t).Ready(t)
		f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES
			('Invoice', '900', 'Created', '1', 'no topic'), ('Order', '900', 'Created', '2', NULL), `+
			`('Invoice', '900', 'Created', '3', NULL), ('Invoice', '900', 'Paid', '4', NULL),
			('', '901', 'Created', '5', NULL), ('Order', '901', 'Created', '6', NULL), ('Order', '', 'Created', '7', 'no topic'), ('Order', '', 'Created', '8', NULL)`)
		awaitDeadLetters(t, f, "900 poison", "900 behind", "901 poison", "901 behind", " poison", " behind")
		f.Events(t, 2)

		f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic)
			SELECT 'Order', k, 'Created', '11', t FROM (SELECT string_agg(md5(g::text), '') AS k `+
			`FROM generate_series(1, 30000) g) k, (VALUES ('no topic'), (NULL)) t (t)`)
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "2", "SELECT count(*) FROM outbox_dead_letter WHERE length(letter_key) = 960000")
		if list := f.Walrelay(t, 0, "dead-letter", "list"); len(list)+len(r.Log()) > 20_000 {
			t.Errorf("a long key is printed whole: %.300s", list)
		}

		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL, aggregate_type = coalesce(nullif(aggregate_type, ''), 'Order')")
		sendRequest(t, f, "discard", "length(letter_key) > 1000")
		sendRequest(t, f, "retry", "letter_reason = 'poison' AND letter_request IS NULL")
		awaitDeadLetters(t, f)
		f.Events(t, 8)
		r.Stop(t)
	})
}
