package deadletter

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

var onePartition = fixture.Set("KAFKA_TOPIC_PARTITIONS", "1")

// insert writes an Order event with the SQL expression as its payload.
func insert(t *testing.T, f *fixture.Fixture, payload string) {
	t.Helper()
	f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'Created', "+payload+")")
}

// awaitReasons waits until the open dead letters have these reasons, in order.
func awaitReasons(t *testing.T, f *fixture.Fixture, want string) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, want,
		"SELECT coalesce(string_agg(letter_reason, ' ' ORDER BY letter), '') FROM outbox_dead_letter WHERE letter_done_at IS NULL")
}

// values waits for n events and returns the first copy of each value.
func values(t *testing.T, f *fixture.Fixture, n int) (all []string) {
	t.Helper()
	for _, r := range f.Events(t, n) {
		if !slices.Contains(all, string(r.Value)) {
			all = append(all, string(r.Value))
		}
	}
	return all
}

// A release of more than one batch must queue new rows after the backlog, also if the router needs
// further columns to name the topic.
func TestReleaseKeepsOrderWithHeaderSetting(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		const backlog, later = 2000, 50
		topic := f.Service + ".order.created"
		r := f.Relay(t).Ready(t)
		f.Walrelay(t, 0, "pause", "--topic", topic)
		f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload)
			SELECT 'Order', '42', 'Created', to_jsonb(n) FROM generate_series(1, %d) n`, backlog))
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, fmt.Sprint(backlog), "SELECT count(*) FROM outbox_dead_letter")

		f.Walrelay(t, 0, "resume", "--topic", topic, "--wait", "0s")
		r.Await(t, "publishing dead letters in the background")
		for n := backlog + 1; n <= backlog+later; n++ {
			insert(t, f, fmt.Sprintf("'%d'", n))
		}

		for i, value := range values(t, f, backlog+later) {
			if value != fmt.Sprint(i+1) {
				t.Fatalf("event %s is in position %d", value, i+1)
			}
		}
		r.Stop(t)
	}, onePartition, fixture.Set("ROUTER_HEADERS", "message-id={event_id}"), fixture.Set("POLLING_BATCH_ROWS", "20"))
}

// A paused row has the same record as one that is published at once, although its columns were added
// after the dead-letter table was created, and a cast to text would change their values.
func TestPausedRowKeepsItsRecord(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		f.DB.Exec(t, `ALTER TABLE outbox ALTER aggregate_id TYPE char(6), ADD region text DEFAULT 'eu', ADD urgent boolean DEFAULT true,
			ADD origin inet DEFAULT '127.0.0.1', ADD digest bytea DEFAULT '\x00ff', ADD meta bytea DEFAULT '{"a": "b"}'`)
		f.Setenv("ROUTER_TOPIC", f.Service+".{region}")
		f.Setenv("ROUTER_HEADERS", "urgent,origin,digest,body={payload}")
		f.Setenv("OUTBOX_COLUMN_HEADERS", "meta")
		r := f.Relay(t).Ready(t)
		insert(t, f, "'null'")
		f.Events(t, 1)

		f.Walrelay(t, 0, "pause", "--topic", f.Service+".eu")
		insert(t, f, "'null'")
		awaitDeadLetters(t, f, "42 paused")
		fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "list", "--key", "42    "), "1 row of 1 key")
		fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "discard", "--key", "43", "--dry-run"), "no dead letter matches")

		f.Walrelay(t, 0, "resume", "--topic", f.Service+".eu")
		for _, record := range f.Events(t, 2) {
			got := fmt.Sprintf("%s [%s] %s", record.Topic, record.Key, record.Value)
			for _, h := range record.Headers {
				if slices.Contains([]string{"urgent", "origin", "digest", "body", "a"}, h.Key) {
					got += " " + string(h.Value)
				}
			}
			same(t, []string{got}, f.Service+`.eu [42    ] null t 127.0.0.1 \x00ff null b`)
		}
		r.Stop(t)
	}, onePartition)
}

// A column that is added while the relay runs is stored, so that later settings can use it.
func TestColumnAddedWhileRunningIsPreserved(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		r := f.Relay(t).Ready(t)
		f.Walrelay(t, 0, "pause", "--topic", f.Service+".order.created")
		f.DB.Exec(t, "ALTER TABLE outbox ADD region text DEFAULT 'eu'")
		insert(t, f, "'1'")
		awaitReasons(t, f, "paused")
		r.Stop(t)
		f.Setenv("ROUTER_TOPIC", f.Service+".{region}")
		f.Setenv("OUTBOX_COLUMN_PARTITION_KEY", "region")
		r = f.Relay(t).Ready(t)
		same(t, copies(t, f, f.Service+".eu", 1), "eu=1")
		r.Stop(t)
	}, onePartition)
}

// PostgreSQL cannot extract a field from JSON with an escaped NUL, or store a key that contains one.
func TestEscapedNULDoesNotStopDeadLetters(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		f.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "payload.order")
		r := f.Relay(t).Ready(t)
		f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload, topic) VALUES
			('Order', '1', 'Created', '{"order":"a\u0000"}', 'no topic'), ('Order', '1', 'Created', '{"order":"b","note":"\u0000"}', 'no topic')`)
		awaitDeadLetters(t, f, `"a\x00" poison`, "b poison")
		r.Stop(t)
		r = f.Relay(t).Ready(t)
		insert(t, f, `'{"order":"a\u0000","n":2}'`)
		awaitReasons(t, f, "poison poison behind")

		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
		f.Walrelay(t, 0, "dead-letter", "retry")
		same(t, values(t, f, 3), `{"order":"a\u0000"}`, `{"order":"b","note":"\u0000"}`, `{"order":"a\u0000","n":2}`)
		r.Stop(t)
	}, onePartition, fixture.Payload("json"))
}

// The dead letter of a deleted row is rebuilt from the WAL, without a change to any value.
func TestDeletedRowIsRebuiltExactly(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, onePartition, fixture.Payload("json"), fixture.Set("RELAY_MODE", "wal"), fixture.Set("ROUTER_HEADERS", "tags"))
	f.DB.Exec(t, `ALTER TABLE outbox ADD tags text[] DEFAULT array['a"b', 'c\d', ''], ALTER partition_key SET DEFAULT ''`)
	r := f.Relay(t).Ready(t)
	f.Walrelay(t, 0, "pause", "--topic", f.Service+".order.created")

	payloads := []string{"null", ` {"a":  "\u0000", "a": "\\\""} `, `"text"`}
	for _, payload := range payloads {
		f.DB.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('Order', '42', 'Created', '"+payload+"'); DELETE FROM outbox")
	}
	awaitReasons(t, f, "paused paused paused")

	f.Walrelay(t, 0, "resume", "--topic", f.Service+".order.created")
	same(t, values(t, f, 3), payloads...)
	record := f.Events(t, 3)[0]
	if record.Key == nil || len(record.Key) > 0 || !strings.Contains(fmt.Sprintf("%s", record.Headers), `{tags {"a\"b","c\\d",""}}`) {
		t.Errorf("key %q, headers %s", record.Key, record.Headers)
	}
	r.Stop(t)
}

// If the key is in a payload that cannot be read, the dead letter blocks its whole topic, also after a
// restart, and no other topic.
func TestUnknownKeyBlocksItsTopic(t *testing.T) {
	for name, payload := range map[string]string{"oversized": `'{"order":"a","x":"' || repeat('x', 5000000) || '"}'`, "invalid": `'{"order":'`} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
				f.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "payload.order")
				r := f.Relay(t).Ready(t)
				insert(t, f, payload)
				insert(t, f, `'{"order":"a","n":2}'`)
				awaitReasons(t, f, "poison behind")
				r.Await(t, "blocks all keys of its topic")
				fixture.Contains(t, f.Walrelay(t, 0, "dead-letter", "list"), "(unknown)")
				r.Stop(t)
				r = f.Relay(t).Ready(t)
				insert(t, f, `'{"order":"b"}'`)
				f.DB.Exec(t, `INSERT INTO outbox (aggregate_type, aggregate_id, event_type, payload) VALUES ('User', '1', 'Created', '{"order":"a","user":1}')`)
				same(t, values(t, f, 1), `{"order":"a","user":1}`)
				f.Walrelay(t, 1, "dead-letter", "retry")
				awaitReasons(t, f, "poison behind behind")

				f.DB.Exec(t, `UPDATE outbox_dead_letter SET payload = '{"order":"a"}' WHERE letter_reason = 'poison'`)
				f.Walrelay(t, 0, "dead-letter", "retry")
				same(t, values(t, f, 4)[1:], `{"order":"a"}`, `{"order":"a","n":2}`, `{"order":"b"}`)
				r.Stop(t)
			}, onePartition, fixture.Payload("text"))
		})
	}
}

// The Debezium format ignores partition_key. After a change to it, a waiting dead letter blocks the key
// that its record will have.
func TestDeadLettersFollowTheCurrentKey(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		write := func(aggregate, partition string, size int) {
			f.DB.Exec(t, fmt.Sprintf(`INSERT INTO outbox (aggregate_type, aggregate_id, event_type, partition_key, payload)
				VALUES ('Order', '%s', 'Created', '%s', to_jsonb(repeat('x', %d)))`, aggregate, partition, size))
		}

		f.Setenv("ROUTER_TOPIC", f.Service+".orders")
		r := f.Relay(t).Ready(t)
		write("a", "p", 2_000_000)
		write("b", "p", 1)
		awaitDeadLetters(t, f, "p poison", "p behind")
		r.Stop(t)
		f.Setenv("ROUTER_FORMAT", "debezium")
		r = f.Relay(t).Ready(t)
		write("a", "q", 2)
		awaitDeadLetters(t, f, "a poison", "a behind")
		r.Stop(t)
	})
}

// A relay that does not use the dead-letter table must not run while dead letters wait there.
func TestWaitingDeadLettersAreNotIgnored(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		r := f.Relay(t).Ready(t)
		commit(t, f.Writer(t), poison("a"))
		awaitDeadLetters(t, f, "a poison")
		r.Stop(t)

		refused := func(want string) {
			t.Helper()
			fixture.Contains(t, fmt.Sprint(f.Relay(t).Wait(t)), "dead letters wait in", want)
			fixture.Contains(t, f.Walrelay(t, 1, "doctor"), "dead letters wait in")
		}

		f.DB.Exec(t, "ALTER TABLE outbox ADD other uuid NOT NULL DEFAULT gen_random_uuid()")
		f.Setenv("OUTBOX_COLUMN_EVENT_ID", "other")
		refused("identifies rows by other columns")
		f.Setenv("OUTBOX_COLUMN_EVENT_ID", "event_id")
		f.Setenv("RELAY_ON_POISON", "halt")
		refused("RELAY_ON_POISON=dead-letter")
		sendRequest(t, f, "discard", "true")
		f.Relay(t).Ready(t).Stop(t)
	})
}

// A key from a JSON escape, and an error that quotes it, can have characters that the database lacks.
func TestDeadLetterOutsideDatabaseEncoding(t *testing.T) {
	atLeastOnce(t, func(t *testing.T, f *fixture.Fixture) {
		f.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "payload.order")
		f.Setenv("OUTBOX_COLUMN_TOPIC", "payload.to")
		r := f.Relay(t).Ready(t)
		insert(t, f, `'{"order":"\u4e2d","to":"\u4e2d"}'`)
		awaitDeadLetters(t, f, `"\u4e2d" poison`)
		f.Walrelay(t, 1, "dead-letter", "retry")
		insert(t, f, `'{"order":"\u4e2d"}'`)
		awaitReasons(t, f, "poison behind")
		r.Stop(t)
	}, fixture.Payload("json"), fixture.Encoded("LATIN1"))
}

// A payload that PostgreSQL cannot send does not hide the row's key, and is no obstacle to a retry.
func TestUnsendableRowBlocksItsExactKey(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Payload("text"), fixture.Encoded("WIN1252"), fixture.Set("RELAY_MODE", "polling"), fixture.Set("POLLING_INTERVAL", "50ms"))
	f.DB.Exec(t, "ALTER TABLE outbox ADD region text DEFAULT 'eu'; ALTER TABLE outbox ALTER partition_key SET DEFAULT 'caf' || chr(233)")
	f.Setenv("ROUTER_HEADERS", "region")
	r := f.Relay(t).Ready(t)
	insert(t, f, "chr(129)") // undefined in this encoding
	insert(t, f, "'2'")
	awaitReasons(t, f, "poison behind")

	same(t, []string{f.DB.Text(t, "SELECT bool_and(letter_key = partition_key)::text FROM outbox_dead_letter")}, "true")
	f.Walrelay(t, 1, "dead-letter", "retry")
	f.DB.Exec(t, "UPDATE outbox_dead_letter SET payload = '1' WHERE letter_reason = 'poison'")
	f.Walrelay(t, 0, "dead-letter", "retry")
	same(t, values(t, f, 2), "1", "2")
	r.Stop(t)
}
