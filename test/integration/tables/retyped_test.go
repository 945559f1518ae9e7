package tables

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

const (
	withLocalTime = serialID + ", created_at timestamp NOT NULL DEFAULT '2026-07-01 12:00:00.123456'"
	addTimeZone   = "ALTER TABLE outbox ALTER created_at TYPE timestamptz"
	unidentified  = "cannot identify dead letters"
)

func (o outbox) setTimeZone(zone string) {
	o.t.Helper()
	o.exec("ALTER DATABASE " + o.DB.Name + " SET TimeZone = '" + zone + "'")
}

// exitMessage runs a relay until it fails, and returns its final error.
func (o outbox) exitMessage() string {
	o.t.Helper()
	r := fixture.Command(o.t, append(o.RelayEnviron(o.t), "LOG_FORMAT=text"), "run")
	if r.Code(o.t) == 0 {
		o.t.Fatalf("the relay has not failed:\n%s", r.Log())
	}

	_, message, _ := strings.Cut("\n"+r.Log(), "\nwalrelay: ")
	return message
}

func TestRetypedTimeStillIdentifiesDeadLetters(t *testing.T) {
	t.Parallel()
	for _, typ := range []string{"timestamp(6)", "timestamptz(3)"} {
		t.Run(typ, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", withLocalTime)
			o.setTimeZone("UTC")
			o.pauseAndWrite()

			o.exec(insert("a", 1)+"DELETE FROM outbox", "ALTER TABLE outbox ALTER created_at TYPE "+typ, insert("a", 2))
			o.Binary(t).Ready(t)
			o.awaitDeadLetters("1 2")
			o.Confirmed(t)
			o.run("doctor")

			o.resume()
			o.expectAll("a=1 a=2")
		})
	}
}

// The session began with the shorter type, to which the new id must not be cut.
func TestRowIsMarkedAfterItsIDIsWidened(t *testing.T) {
	t.Parallel()
	for _, typ := range []string{"varchar", "char"} {
		t.Run(typ, func(t *testing.T) {
			t.Parallel()
			const pending = "SELECT count(*) FROM outbox WHERE published_at IS NULL"
			o := newOutbox(t, "wal", "id "+typ+"(3) PRIMARY KEY DEFAULT 'abc'")
			o.Binary(t).Ready(t)
			o.exec(insert("a", 1))
			o.await("0", pending)

			o.exec("ALTER TABLE outbox ALTER id TYPE "+typ+"(6), ALTER id SET DEFAULT 'abcd'", insert("a", 2))
			o.await("0", pending)
			o.expect("1 2")
		})
	}
}

func TestUnfindableDeadLetterIsNotPublished(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ columns, change, createdAt string }{
		"another time zone": {
			columns:   withLocalTime,
			change:    addTimeZone + " USING created_at AT TIME ZONE 'Europe/Berlin'",
			createdAt: "2026-07-01T10:00:00.123",
		},
		"fewer digits": {
			columns:   withLocalTime,
			change:    "ALTER TABLE outbox ALTER created_at TYPE timestamp(3)",
			createdAt: "2026-07-01T10:00:00.123",
		},
		"NULL from an earlier release": {
			columns: withLocalTime,
			change: `ALTER TABLE outbox ALTER created_at TYPE timestamp(6); UPDATE outbox_dead_letter SET created_at = NULL,
				letter_rest = format('{"event": {"created_at": "%s"}, "fields": {"created_at": "created_at"}, "columns": {}}', created_at)::json`,
			createdAt: "2026-07-01T10:00:00.123",
		},
		"id of another type": {
			columns: "id varchar(36) PRIMARY KEY DEFAULT gen_random_uuid(), created_at timestamptz NOT NULL DEFAULT now()",
			change:  "ALTER TABLE outbox ALTER id TYPE uuid USING id::uuid",
		},
		"two copies without an id": {
			columns: "id uuid PRIMARY KEY DEFAULT gen_random_uuid()",
			change: `ALTER TABLE outbox ALTER id TYPE text; UPDATE outbox_dead_letter SET id = NULL,
				letter_rest = format('{"event": {"id": "%s"}, "fields": {"id": "id"}, "columns": {}}', id)::json;
				INSERT INTO outbox_dead_letter OVERRIDING USER VALUE SELECT * FROM outbox_dead_letter`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "polling", c.columns)
			o.setTimeZone("Europe/Berlin")
			o.pauseAndWrite(insert("a", 1))
			o.exec(c.change, insert("a", 2))
			fixture.Contains(t, o.Walrelay(t, 1, "doctor"), unidentified, "ALTER TABLE")

			o.resume()
			o.paste(o.exitMessage(), unidentified)
			o.run("doctor")

			o.Binary(t).Ready(t)
			o.expectAll("a=1 a=2")
			fixture.Contains(t, header(o.ReadAll(t)[0], "created_at"), c.createdAt)
		})
	}
}

func TestAdviceLetsADeletedRowBeStored(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ columns, before, after, problem string }{
		"another time zone": {columns: withLocalTime, before: addTimeZone, problem: unidentified},
		"id of another type": {
			columns: "id uuid PRIMARY KEY DEFAULT gen_random_uuid()",
			before:  "ALTER TABLE outbox ALTER id TYPE text",
			problem: unidentified,
		},
		"renamed label": {
			columns: serialID,
			before:  "CREATE TYPE kind AS ENUM ('Created'); ALTER TABLE outbox ALTER event_type TYPE kind USING event_type::kind",
			after:   "ALTER TYPE kind RENAME VALUE 'Created' TO 'Placed'",
			problem: "no longer fits",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", c.columns)
			o.setTimeZone("Europe/Berlin")
			o.pauseAndWrite()
			o.exec(c.before, insert("a", 1)+"DELETE FROM outbox;"+c.after)
			o.paste(o.exitMessage(), c.problem)

			o.Binary(t).Ready(t)
			o.awaitDeadLetters("1")
			o.resume()
			o.expectAll("a=1")
		})
	}
}

// The dropped column hides the rename, first in the dead-letter table and then in the stream.
func TestAdviceFollowsAHiddenRename(t *testing.T) {
	t.Parallel()
	t.Run("dead letter", func(t *testing.T) {
		t.Parallel()
		o := newOutbox(t, "polling", "")
		o.pauseAndWrite(insert("a", 1))
		o.exec("ALTER TABLE outbox RENAME event_id TO message_id; ALTER TABLE outbox DROP payload, ADD payload json")
		o.Setenv("OUTBOX_COLUMN_EVENT_ID", "message_id")
		fixture.Contains(t, o.Walrelay(t, 1, "doctor"), `RENAME "event_id" TO "message_id"`)
		o.paste(o.exitMessage(), "rename it here too")

		o.Binary(t).Ready(t)
		o.resume()
		o.expectAll("a=1")
	})

	t.Run("stream", func(t *testing.T) {
		t.Parallel()
		o := newOutbox(t, "wal", "")
		r := o.Binary(t).Ready(t)
		o.exec(poison("a", 0))
		o.awaitDeadLetters("0")
		o.Confirmed(t)
		r.Stop(t)

		o.exec(insert("a", 1), "ALTER TABLE outbox RENAME id TO seq; ALTER TABLE outbox DROP topic", insertValues("aggregate_id, payload", "'a', '2'"))
		o.Setenv("OUTBOX_COLUMN_ID", "seq")
		message := o.exitMessage()
		fixture.Contains(t, message, "set OUTBOX_COLUMN_ID=id")
		o.paste(message, "undo that")

		o.Setenv("OUTBOX_COLUMN_ID", "id")
		o.Binary(t).Ready(t)
		o.awaitDeadLetters("0 1 2")
		o.exec("UPDATE outbox_dead_letter SET topic = NULL")
		o.run("dead-letter", "retry")
		o.expectAll("a=0 a=1 a=2")
	})
}

// The stream looks for the rows of the polling period in both tables.
func TestRenamedIDAfterPolling(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", withTime)
	o.exec("ALTER TABLE outbox RENAME id TO seq")
	o.Setenv("OUTBOX_COLUMN_ID", "seq")
	o.Binary(t).Ready(t).Stop(t)

	o.Setenv("RELAY_MODE", "polling")
	r := o.Binary(t).Ready(t)
	o.exec(insert("b", 2)+"DELETE FROM outbox", insert("a", 1))
	o.Settled(t)
	r.Stop(t)

	o.Setenv("RELAY_MODE", "wal")
	o.Binary(t)
	o.expect("1 2")
}
