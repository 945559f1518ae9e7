package tables

import (
	"strings"
	"testing"

	"walrelay/postgres"
	"walrelay/test/integration/fixture"
)

const replacePayload = "ALTER TABLE outbox ADD body jsonb DEFAULT '0'; UPDATE outbox SET body = payload WHERE published_at IS NULL; " +
	"ALTER TABLE outbox DROP payload"

// insertValues inserts a row with an aggregate id and a payload in the given columns.
func insertValues(columns, values string) string {
	return "INSERT INTO outbox (aggregate_type, event_type, " + columns + ") VALUES ('Order', 'Created', " + values + ");"
}

// paste runs the first statement that follows a text in the output of a command.
func (o outbox) paste(output, text string) {
	o.t.Helper()
	_, after, _ := strings.Cut(output, text)
	for part, isSQL := range postgres.SplitSQL(after) {
		if isSQL {
			o.exec(part)
			return
		}
	}
	o.t.Fatalf("no statement follows %q in:\n%s", text, output)
}

// repair runs the statement that dead-letter show prints for a condition.
func (o outbox) repair(id, condition string) {
	o.t.Helper()
	o.paste(o.run("dead-letter", "show", id), condition)
}

func (o outbox) awaitReasons(want string) {
	o.t.Helper()
	o.await(want, "SELECT coalesce(string_agg(letter_reason, ' ' ORDER BY letter), '') FROM outbox_dead_letter WHERE letter_done_at IS NULL")
}

// expectAll is expectRecords once no row is pending.
func (o outbox) expectAll(want string) {
	o.t.Helper()
	o.Settled(o.t)
	o.expectRecords(want)
}

// expectRecords checks all records, as key=value, once no dead letter waits.
func (o outbox) expectRecords(want string) {
	o.t.Helper()
	o.awaitReasons("")

	var records []string
	for _, r := range o.ReadAll(o.t) {
		value := string(r.Value)
		if r.Value == nil {
			value = "tombstone"
		}
		records = append(records, string(r.Key)+"="+value)
	}

	if got := strings.Join(records, " "); got != want {
		o.t.Fatalf("Kafka has %q, want %q", got, want)
	}
}

// pauseAndWrite leaves each row as a dead letter of the paused topic, and no relay running.
func (o outbox) pauseAndWrite(rows ...string) {
	o.t.Helper()
	r := o.Binary(o.t).Ready(o.t)
	o.run("pause", "--topic", o.topic())
	o.exec(rows...)
	o.awaitReasons(strings.TrimSpace(strings.Repeat("paused ", len(rows))))
	r.Stop(o.t)
}

// resume resumes the topic, whether or not its dead letters can be published.
func (o outbox) resume() {
	o.t.Helper()
	fixture.Command(o.t, o.Environ(), "resume", "--topic", o.topic(), "--wait", "1ms").Code(o.t)
}

// Only the tombstone that was written after the migration needs no confirmation.
func TestReplacedPayloadIsNoTombstone(t *testing.T) {
	t.Parallel()
	for mode, after := range map[string]string{"wal": "delete", "polling": "mark"} {
		t.Run(after, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, mode, serialID, "RELAY_AFTER_PUBLISH="+after)
			o.pauseAndWrite(insert("a", 1), insertValues("aggregate_id", "'b'"))

			o.exec(replacePayload, insertValues("aggregate_id, body", "'a', NULL"))
			o.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
			o.Binary(t).Ready(t)
			o.awaitReasons("paused paused paused")
			o.resume()
			o.await("2", `SELECT count(*) FROM outbox_dead_letter WHERE letter_error LIKE '%predates column "body"%'`)

			o.repair("1", `if it is the stored value "payload"`)
			o.repair("2", "if the event is a tombstone")
			o.run("dead-letter", "retry")
			o.expectAll("a=1 b=tombstone a=tombstone")
		})
	}
}

func TestPayloadInAnotherPlaceIsNoTombstone(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ before, from, change, to string }{
		"the new column was still empty": {
			before: "ALTER TABLE outbox ADD body bytea",
			from:   "payload",
			change: "ALTER TABLE outbox DROP payload",
			to:     "body",
		},
		"the new column takes the former name": {
			before: "ALTER TABLE outbox ADD body bytea, DROP payload",
			from:   "body",
			change: "ALTER TABLE outbox RENAME body TO payload",
			to:     "payload",
		},
		"both tables get the new column": {
			before: "ALTER TABLE outbox_dead_letter ADD body jsonb",
			from:   "payload",
			change: replacePayload,
			to:     "body",
		},
		"both tables keep the former column, and another is dropped": {
			before: "ALTER TABLE outbox_dead_letter ADD body jsonb",
			from:   "payload",
			change: "ALTER TABLE outbox ADD body jsonb, DROP topic",
			to:     "body",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "polling", serialID, "RELAY_AFTER_PUBLISH=delete")
			o.exec(c.before)
			o.Setenv("OUTBOX_COLUMN_PAYLOAD", c.from)
			o.pauseAndWrite(insertValues("aggregate_id, "+c.from, "'a', '1'"))

			o.exec(c.change)
			o.Setenv("OUTBOX_COLUMN_PAYLOAD", c.to)
			o.Binary(t).Ready(t)
			o.resume()
			o.awaitReasons("poison")

			o.repair("1", `if it is the stored value "`+c.from)
			o.run("dead-letter", "retry")
			o.expectAll("a=1")
		})
	}
}

// The writers fill both columns, so only the time at which a dead letter was stored shows whether it is a tombstone.
func TestPayloadColumnAddedToBothTables(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", "", "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", "REPLICATION_MESSAGE_PREFIX=outbox")
	const id = "01900000-0000-7000-8000-000000000001"
	o.pauseAndWrite(insertValues("event_id, aggregate_id, payload", "'"+id+"', 'a', '1'"))

	o.exec("ALTER TABLE outbox ADD body jsonb; ALTER TABLE outbox_dead_letter ADD body jsonb",
		insertValues("aggregate_id, payload", "'a', '0'")+"DELETE FROM outbox",
		insertValues("aggregate_id, payload", "'a', '0'"),
		`SELECT pg_logical_emit_message(true, 'outbox', json_build_object('event_id', gen_random_uuid(),
			'aggregate_type', 'Order', 'aggregate_id', 'a', 'event_type', 'Created', 'payload', 0, 'body', NULL)::text)`)
	o.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
	o.Binary(t).Ready(t)
	o.awaitReasons("paused paused paused paused")

	o.repair(id, `if it is the stored value "payload"`)
	o.resume()
	o.expectRecords("a=1 a=tombstone a=tombstone a=tombstone")
}

func TestReplacedKeyBlocksNewerEvents(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "RELAY_AFTER_PUBLISH=delete", "RELAY_DELIVERY=exactly-once")
	o.pauseAndWrite(insert("7", 1))

	o.exec("ALTER TABLE outbox ADD order_id bigint DEFAULT 0, DROP aggregate_id", insertValues("order_id, payload", "7, '2'"))
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
	o.Binary(t).Ready(t)
	o.awaitReasons("paused paused")
	o.resume()
	o.awaitReasons("poison paused")
	o.exec(insertValues("order_id, payload", "7, '3'"))
	o.awaitReasons("poison paused behind")

	o.repair("1", `if it is the stored value "aggregate_id"`)
	o.run("dead-letter", "retry")
	o.expectAll("7=1 7=2 7=3")
}

// Only the first event had no key. That of the second was in a column that the relay still reads.
func TestAddedKeyHoldsOnlyEventsThatHadOne(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "RELAY_AFTER_PUBLISH=delete")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "event_type")
	o.pauseAndWrite("INSERT INTO outbox (topic, payload) VALUES ('"+o.topic()+"', '1')", insertValues("topic, payload", "'"+o.topic()+"', '2'"))

	o.exec("ALTER TABLE outbox ADD order_id text")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
	o.Binary(t).Ready(t)
	o.resume()
	o.awaitReasons("poison")

	o.paste(strings.ReplaceAll(o.run("dead-letter", "show", "2"), "<the correct value>", "7"), "if it is another value")
	o.run("dead-letter", "retry")
	o.expectAll("=1 7=2")
}

// Neither the status nor the number of attempts can have been an aggregate id.
func TestAddedAggregateIDHoldsNoEventWithAPartitionKey(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID+", status text DEFAULT 'NEW', attempts int DEFAULT 0",
		"RELAY_AFTER_PUBLISH=delete", "OUTBOX_PENDING=status=NEW", "OUTBOX_PUBLISHED=status=SENT")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "-")
	o.Setenv("OUTBOX_COLUMN_PARTITION_KEY", "aggregate_id")
	o.pauseAndWrite(insertValues("topic, aggregate_id, payload", "'"+o.topic()+"', 'a', '1'"))

	o.exec("ALTER TABLE outbox ADD order_id text")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
	o.Binary(t).Ready(t)
	o.resume()
	o.expectAll("a=1")
}

// Debezium's format ignores the partition key, so it cannot stand in for the aggregate id.
func TestReplacedKeyWithAnIgnoredPartitionKey(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "RELAY_AFTER_PUBLISH=delete", "ROUTER_FORMAT=debezium", "OUTBOX_COLUMN_PARTITION_KEY=aggregate_id")
	o.Setenv("ROUTER_TOPIC", o.topic())
	o.pauseAndWrite(insert("a", 1))

	o.exec("ALTER TABLE outbox ADD order_id text")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
	o.Binary(t).Ready(t)
	o.resume()
	o.awaitReasons("poison")

	o.paste(strings.ReplaceAll(o.run("dead-letter", "show", "1"), "<the correct value>", "a"), "if it is another value")
	o.run("dead-letter", "retry")
	o.expectAll("a=1")
}

// The event's outbox row has the default as its key, and so do newer events.
func TestAddedAggregateIDWithADefault(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "OUTBOX_COLUMN_AGGREGATE_ID=-")
	o.pauseAndWrite(insertValues("topic, payload", "'"+o.topic()+"', '1'"))

	o.exec("ALTER TABLE outbox ADD order_id text DEFAULT 'main'")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
	o.Binary(t).Ready(t)
	o.resume()
	o.awaitReasons("poison")

	o.paste(strings.ReplaceAll(o.run("dead-letter", "show", "1"), "<the correct value>", "main"), "if it is another value")
	o.run("dead-letter", "retry")
	o.expectAll("main=1")
}

func TestAddedAggregateIDBlocksNoOtherKey(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ columns, want string }{
		"no key":        {"trace text DEFAULT 't'", "b=2 a=1"},
		"partition key": {"partition_key text DEFAULT 'p', trace text DEFAULT 't'", "b=2 p=1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", serialID+", "+c.columns, "OUTBOX_COLUMN_AGGREGATE_ID=-")
			o.pauseAndWrite(insertValues("payload", "'1'"))

			o.exec("ALTER TABLE outbox ADD order_id text, ADD IF NOT EXISTS partition_key text", insertValues("order_id, partition_key, payload", "'b', 'b', '2'"))
			o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
			o.Binary(t).Ready(t)
			o.awaitReasons("paused paused")
			o.resume()
			o.awaitReasons("poison")

			o.paste(strings.ReplaceAll(o.run("dead-letter", "show", "1"), "<the correct value>", "a"), "if it is another value")
			o.run("dead-letter", "retry")
			o.expectAll(c.want)
		})
	}
}

func TestDeletedRowKeepsItsRecord(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", withTime)
	o.Binary(t).Ready(t).Stop(t)
	o.exec(insert("a", 1)+"DELETE FROM outbox",
		"ALTER TABLE outbox RENAME payload TO body; ALTER TABLE outbox RENAME aggregate_id TO order_id; ALTER TABLE outbox DROP topic",
		insertValues("order_id, body", "'a', '2'"))

	o.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
	o.Binary(t).Ready(t)
	o.awaitReasons("poison behind")

	_, keyRepairs, _ := strings.Cut(o.run("dead-letter", "show", "1"), "supply the aggregate id")
	o.paste(keyRepairs, `if it is the stored value "aggregate_id"`)
	fixture.Contains(t, o.Walrelay(t, 1, "dead-letter", "retry"), `predates column "body"`)

	o.repair("1", `if it is the stored value "payload"`)
	o.run("dead-letter", "retry")
	o.expectAll("a=1 a=2")
	o.await("1", "SELECT (letter_rest ->> 'message')::json ->> 'payload' FROM outbox_dead_letter WHERE id = 1")
}

func TestMessageThatPredatesReplacedColumns(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", "", "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", "REPLICATION_MESSAGE_PREFIX=outbox")
	o.run("migrate", "up", "--functions")
	o.Binary(t).Ready(t).Stop(t)

	const id = "01900000-0000-7000-8000-000000000001"
	o.exec("SELECT outbox_emit('Order', '7', 'Created', '1', event_id => '"+id+"')",
		replacePayload, "ALTER TABLE outbox ADD order_id bigint DEFAULT 0, DROP aggregate_id")
	o.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
	o.Setenv("OUTBOX_COLUMN_AGGREGATE_ID", "order_id")
	o.exec(insertValues("order_id, body", "7, '2'"))
	r := o.Binary(t).Ready(t)
	o.awaitReasons("poison behind")
	r.Stop(t)

	o.Binary(t).Ready(t) // routes the dead letters again
	o.exec(insertValues("order_id, body", "8, '3'"))
	o.awaitReasons("poison behind behind")

	advice := o.run("dead-letter", "show", id)
	o.exec("UPDATE outbox_dead_letter SET aggregate_type = 'Order', event_type = 'Created'")
	o.paste(strings.ReplaceAll(advice, "<the correct value>", "7"), "supply the aggregate id")
	fixture.Contains(t, o.Walrelay(t, 1, "dead-letter", "retry"), "has no payload yet")
	o.awaitReasons("poison behind")

	o.paste(strings.ReplaceAll(advice, "<the correct value>", "1"), "supply the payload")
	o.run("dead-letter", "retry")
	o.expectRecords("8=3 7=1 7=2")
}

// The names of the columns stay the same, so the session continues.
func TestDeletedRowAfterColumnsChangeTheirOrder(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", "")
	o.Binary(t).Ready(t)
	o.run("pause", "--topic", o.topic())
	o.exec(insert("a", 1) + "DELETE FROM outbox")
	o.awaitReasons("paused")

	o.exec("ALTER TABLE outbox DROP payload, ADD payload jsonb", insert("a", 2)+"DELETE FROM outbox")
	o.awaitReasons("paused paused")
	o.resume()
	o.expectAll("a=1 a=2")
}
