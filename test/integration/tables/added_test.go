package tables

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// The dead letters get the values of their rows. The deleted row has none, and gets the default of ADD COLUMN.
func TestAddedColumnsReachWaitingDeadLetters(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, serialID)
		r := o.Relay(t).Ready(t)
		o.run("pause", "--topic", o.topic())
		o.exec(insert("a", 1), insert("a", 2), insert("a", 3))
		o.awaitDeadLetters("1 2 3")
		r.Stop(t)
		o.exec("DELETE FROM outbox WHERE payload = '1'",
			`ALTER TABLE outbox ADD tenant text DEFAULT 'acme', ADD headers jsonb DEFAULT '{"v": "1"}', ADD created_at timestamptz NOT NULL DEFAULT now()`,
			"UPDATE outbox SET tenant = CASE payload WHEN '2' THEN 'other' END; ALTER TABLE outbox ALTER tenant SET DEFAULT 'new'")

		o.Setenv("ROUTER_HEADERS", "tenant")
		o.Relay(t).Ready(t)
		o.exec(insert("a", 4), "ALTER TABLE outbox ALTER tenant DROP DEFAULT", insert("a", 5))
		o.awaitDeadLetters("1 2 3 4 5")

		o.exec("DELETE FROM outbox WHERE payload = '5'")
		fixture.Contains(t, o.run("dead-letter", "show", "1"), "acme")
		o.run("resume", "--topic", o.topic())

		var tenants []string
		for _, record := range o.expect("1 2 3 4 5") {
			tenants = append(tenants, header(record, "tenant"))
			if header(record, "v") != "1" || header(record, "created_at") == "" {
				t.Errorf("event %s has the headers %s", record.Value, record.Headers)
			}
		}

		if got := strings.Join(tenants, ","); got != "acme,other,,new," {
			t.Errorf("the tenants are %q", got)
		}
	})
}

func TestKeyStaysBlockedIfAnAddedColumnChangesIt(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, serialID)
		o.Relay(t).Ready(t)
		o.exec(poison("a", 1))
		o.awaitDeadLetters("1")

		o.exec("ALTER TABLE outbox ADD partition_key text DEFAULT 'k'", insert("a", 2))
		o.awaitDeadLetters("1 2")
		o.exec("UPDATE outbox_dead_letter SET topic = NULL")
		o.run("dead-letter", "retry")

		for _, record := range o.expect("1 2") {
			if string(record.Key) != "k" {
				t.Errorf("event %s has the key %q", record.Value, record.Key)
			}
		}
	})
}

// The relay has inspected the table before it began to wait, and the row in the slot lacks the column.
func TestColumnAddedWhileTheRelayIsPausedOrAStandby(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID)
	leader := o.Relay(t).Ready(t)
	o.run("pause")
	o.exec(insert("a", 1), `ALTER TABLE outbox ADD headers jsonb DEFAULT '{"v": "1"}'`)
	o.run("resume")
	if got := header(o.expect("1")[0], "v"); got != "1" {
		t.Errorf("after the pause, the header is %q", got)
	}
	o.Relay(t).Await(t, "standby")

	o.run("pause")
	o.exec(insert("a", 2), "ALTER TABLE outbox ADD partition_key text DEFAULT 'k'")
	leader.Stop(t)
	o.run("resume")
	if got := string(o.expect("1 2")[1].Key); got != "k" {
		t.Errorf("after the takeover, the key is %q", got)
	}
}

func TestAddedEventIDReachesWaitingDeadLetters(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, withTime, "RELAY_DELIVERY=exactly-once")
		r := o.Relay(t).Ready(t)
		o.exec(poison("a", 1), insert("a", 2))
		o.awaitDeadLetters("1 2")
		r.Stop(t)
		o.exec(insert("a", 3), "DELETE FROM outbox WHERE payload = '1'", "ALTER TABLE outbox ADD event_id uuid NOT NULL DEFAULT gen_random_uuid()")
		o.Remove("OUTBOX_COLUMN_EVENT_ID")
		o.Relay(t).Ready(t)
		o.exec(insert("a", 4))
		o.awaitDeadLetters("1 2 3 4")

		o.exec("UPDATE outbox_dead_letter SET topic = NULL")
		o.run("dead-letter", "retry")
		var ids []string
		for _, record := range o.expect("1 2 3 4") {
			ids = append(ids, header(record, "event_id"))
		}

		want := o.DB.Text(t, "SELECT string_agg(event_id::text, ' ' ORDER BY id) FROM outbox")
		if len(ids[0]) != len(ids[1]) || strings.Join(ids[1:], " ") != want {
			t.Errorf("the event ids are %v, want a UUID and %s", ids, want)
		}
	})
}

// The checkpoint record lists a published row that is still pending, by the keys that it had before the change.
func TestCheckpointSurvivesANewSecondaryKey(t *testing.T) {
	const createdAt = " ADD created_at timestamptz NOT NULL DEFAULT now();"
	for name, c := range map[string]struct{ change, eventID string }{
		"created_at": {"ALTER TABLE outbox" + createdAt + "ALTER TABLE outbox_dead_letter" + createdAt, "-"},
		"event_id":   {"ALTER TABLE outbox ADD event_id uuid NOT NULL DEFAULT gen_random_uuid(); DROP TABLE outbox_dead_letter;", "event_id"},
	} {
		t.Run(name, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, mode string) {
				o := newOutbox(t, mode, serialID, "RELAY_DELIVERY=exactly-once")
				o.Relay(t).Ready(t).Stop(t)
				o.exec(insert("a", 1))
				commit := o.lock("SELECT FROM outbox")
				first := o.Binary(t)
				o.expect("1")

				first.Kill(t)
				commit(c.change)
				o.Setenv("OUTBOX_COLUMN_EVENT_ID", c.eventID)
				o.run("migrate", "up")
				o.Grant(t)
				o.exec(insert("a", 2))
				o.Relay(t)
				o.Settled(t)
				o.expect("1 2")
			})
		})
	}
}

func TestAddedPublishedAtLeavesDeadLettersPending(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, serialID, "RELAY_AFTER_PUBLISH=delete", "OUTBOX_COLUMN_PUBLISHED_AT=sent_at")
		o.Relay(t).Ready(t)
		o.exec(poison("a", 1))
		o.awaitDeadLetters("1")
		o.exec("ALTER TABLE outbox ADD sent_at timestamptz DEFAULT now(); ALTER TABLE outbox ALTER sent_at DROP DEFAULT", insert("a", 2))
		o.awaitDeadLetters("1 2")
		o.exec("UPDATE outbox_dead_letter SET topic = NULL")
		o.run("dead-letter", "retry")
		o.expect("1 2")
	})
}
