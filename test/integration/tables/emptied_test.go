package tables

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// backlogBeforeBody leaves rows in the slot, and then runs a migration after which the column body holds the payload.
func (o outbox) backlogBeforeBody(rows, migration string) {
	o.t.Helper()
	o.Binary(o.t).Ready(o.t).Stop(o.t)
	o.exec(rows, migration)
	o.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
}

// The migration does not copy the payloads. Only the event of b was inserted as a tombstone.
func TestEmptyPayloadColumnIsNoTombstone(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		migration string
		settings  []string
	}{
		"dropped": {
			migration: "ALTER TABLE outbox ADD body jsonb, DROP payload",
			settings:  []string{"RELAY_AFTER_PUBLISH=delete", "RELAY_DELIVERY=exactly-once"},
		},
		"kept": {
			migration: "ALTER TABLE outbox ADD body bytea",
			settings:  []string{"RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true"},
		},
		"added to both tables": {
			migration: "ALTER TABLE outbox ADD body jsonb, DROP payload; ALTER TABLE outbox_dead_letter ADD body jsonb",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", serialID, c.settings...)
			o.backlogBeforeBody(insert("a", 1)+insert("a", 2)+insertValues("aggregate_id", "'b'"), c.migration)
			o.exec(insertValues("aggregate_id, body", "'a', '3'"))

			o.Binary(t).Ready(t)
			o.awaitReasons("poison poison behind")
			fixture.Contains(t, o.Walrelay(t, 1, "dead-letter", "retry"), `predates column "body"`)

			o.repair("1", `if it is the stored value "payload"`)
			o.repair("2", `if it is the stored value "payload"`)
			o.run("dead-letter", "retry")
			o.expectRecords("b=tombstone a=1 a=2 a=3")
		})
	}
}

// The column trace has a value, and the type of a payload. If it is dropped, body takes its position.
func TestTombstoneSurvivesCopiedPayloads(t *testing.T) {
	t.Parallel()
	for name, migration := range map[string]string{
		"copied":           "ALTER TABLE outbox ADD body jsonb; UPDATE outbox SET body = payload",
		"replaced":         replacePayload,
		"renamed":          "ALTER TABLE outbox DROP trace; ALTER TABLE outbox RENAME payload TO body",
		"another position": "ALTER TABLE outbox DROP trace, ADD body jsonb; UPDATE outbox SET body = payload",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", withTime, "RELAY_ON_POISON=halt")
			o.exec("ALTER TABLE outbox ADD trace jsonb DEFAULT '0'")
			o.backlogBeforeBody(insertValues("aggregate_id", "'a'")+insert("a", 2), migration)

			o.Binary(t).Ready(t)
			o.expectAll("a=tombstone a=2")
		})
	}
}

func TestKeyInAnEmptyPayloadColumnBlocksNewerEvents(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", "", "OUTBOX_COLUMN_PARTITION_KEY=payload.key")
	o.backlogBeforeBody(insertValues("aggregate_id, payload", `'a', '{"key": "k"}'`), "ALTER TABLE outbox ADD body jsonb, DROP payload")
	o.exec(insertValues("aggregate_id, body", `'b', '{"key": "k"}'`))

	o.Setenv("OUTBOX_COLUMN_PARTITION_KEY", "body.key")
	o.Binary(t).Ready(t)
	o.awaitReasons("poison behind")
}

func TestHaltAtEmptyPayloadColumn(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "RELAY_ON_POISON=halt")
	o.backlogBeforeBody(insert("a", 1), "ALTER TABLE outbox ADD body jsonb")
	fixture.Contains(t, o.Walrelay(t, 1, "run"), "predates this column")

	o.exec("UPDATE outbox SET body = payload")
	o.Binary(t).Ready(t)
	o.expectAll("a=1")
}

// The former column has a value, so the relay cannot know that the event was a tombstone.
func TestHaltAtTombstoneOfAJSONPath(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "OUTBOX_COLUMN_PAYLOAD=payload.value")
	o.Setenv("RELAY_ON_POISON", "halt")
	o.backlogBeforeBody(insertValues("aggregate_id, payload", "'a', '{}'"), "ALTER TABLE outbox ADD body jsonb")
	fixture.Contains(t, o.Walrelay(t, 1, "run"), "or set RELAY_ON_POISON=dead-letter")

	o.Setenv("RELAY_ON_POISON", "dead-letter")
	o.Binary(t).Ready(t)
	o.awaitReasons("poison")
	o.repair("1", "if the event is a tombstone")
	o.run("dead-letter", "retry")
	o.expectAll("a=tombstone")
}

// The dead-letter table is created after the migration, so its columns do not show that body is new.
func TestHaltWithoutDeadLetterTable(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=false")
	o.exec("DROP TABLE outbox_dead_letter")
	o.backlogBeforeBody(insert("a", 1), "ALTER TABLE outbox ADD body jsonb")
	fixture.Contains(t, o.Walrelay(t, 1, "run"), "RELAY_KEEP_DEAD_LETTERS=true")
	fixture.Contains(t, strings.Join(strings.Fields(o.Walrelay(t, 0, "doctor")), " "), "its log gives the cause")

	o.Setenv("RELAY_KEEP_DEAD_LETTERS", "true")
	o.Binary(t).Ready(t)
	o.awaitReasons("poison")
	o.repair("1", `if it is the stored value "payload"`)
	o.run("dead-letter", "retry")
	o.expectRecords("a=1")
}
