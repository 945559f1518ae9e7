package tables

import (
	"testing"

	"walrelay/test/integration/fixture"
)

const (
	serialID = "id serial PRIMARY KEY"
	withTime = serialID + ", created_at timestamptz NOT NULL DEFAULT now()"
	truncate = "TRUNCATE outbox RESTART IDENTITY;"
)

// Events 1 to 4 all have row id 1. When event 2 arrives, that id has a dead letter that was already
// retried or discarded. When event 3 arrives, it has one that still awaits a retry.
func TestDeadLettersSurviveRestartedIDs(t *testing.T) {
	for name, c := range map[string]struct{ columns, delivery string }{
		"id and time":           {withTime, "at-least-once"},
		"id only":               {serialID, "at-least-once"},
		"exactly-once":          {withTime, "exactly-once"},
		"id only, exactly-once": {serialID, "exactly-once"},
	} {
		t.Run(name, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, mode string) {
				o := newOutbox(t, mode, c.columns, "RELAY_DELIVERY="+c.delivery)
				r := o.Relay(t).Ready(t)
				retry := func() {
					r.Stop(t)
					o.exec("UPDATE outbox_dead_letter SET topic = NULL, letter_request = 'retry' WHERE letter_reason = 'poison' AND letter_done_at IS NULL")
					r = o.Relay(t).Ready(t)
					o.awaitDeadLetters("")
				}

				o.exec(poison("a", 1))
				o.awaitDeadLetters("1")
				retry()
				o.exec(truncate, poison("b", 2))
				o.awaitDeadLetters("2")

				o.exec(truncate, insert("b", 3))
				o.awaitDeadLetters("2 3")
				fixture.Contains(t, o.run("dead-letter", "list"), "2 rows")

				retry()
				o.exec(truncate, insert("b", 4))
				for _, record := range o.expect("1 2 3 4") {
					if id := header(record, "event_id"); id != "1" {
						t.Errorf("event %s has id %q, want 1", record.Value, id)
					}
				}
			})
		})
	}
}

func TestSlotHoldsDeadLettersWithTheSameRowID(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", withTime)
	o.Relay(t).Ready(t).Stop(t)
	o.exec(poison("a", 1), truncate, insert("a", 2), truncate, insert("a", 3))
	o.Relay(t)
	o.awaitDeadLetters("1 2 3")
}

func TestPollingDoesNotSettleANewRowForAPublishedOne(t *testing.T) {
	t.Parallel()
	for _, columns := range []string{serialID, withTime} {
		o := newOutbox(t, "polling", columns)
		o.exec(insert("a", 1))
		commit := o.lock("SELECT FROM outbox")
		r := o.Relay(t)
		o.expect("1")

		commit(truncate + insert("a", 2) + insert("a", 3))
		o.expect("1 2 3")
		if columns == serialID {
			fixture.Contains(t, r.Log(), "if its sequence is restarted", "ADD created_at")
		}
	}
}

func TestRowThatIsDeadLetteredAgainHasItsNewPayload(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "")
	o.exec(poison("a", 1))
	o.Relay(t)
	o.awaitDeadLetters("1")
	o.exec("UPDATE outbox_dead_letter SET topic = NULL")
	o.run("dead-letter", "retry")
	o.exec("UPDATE outbox SET payload = '2', published_at = NULL")
	o.awaitDeadLetters("2")
}

func TestRetriedDeadLetterKeepsItsContentType(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", "", "ROUTER_FORMAT=cloudevents")
	o.exec(insert("a", 1), poison("a", 2))
	o.Relay(t)
	o.awaitDeadLetters("2")

	o.exec("UPDATE outbox_dead_letter SET topic = NULL")
	o.run("dead-letter", "retry")
	for _, record := range o.expect("1 2") {
		fixture.Contains(t, header(record, "content-type"), "application/json")
	}
}

// After the database moves to another server, dead letters hold LSNs of the old server, and the
// sequence that numbers them may have been reset.
func TestKeyStaysBlockedAndOrderedAfterAMove(t *testing.T) {
	for name, privilege := range map[string]string{
		"may set the sequence": "GRANT UPDATE ON ALL SEQUENCES IN SCHEMA public TO ",
		"may not":              "REVOKE ALL ON ALL SEQUENCES IN SCHEMA public FROM ",
	} {
		t.Run(name, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, mode string) {
				o := newOutbox(t, mode, "")
				o.exec(privilege+o.UseRelayRole(t), "ALTER TABLE outbox_dead_letter ALTER letter RESTART 500")
				r := o.Relay(t).Ready(t)
				o.exec(poison("a", 1))
				o.awaitDeadLetters("1")
				r.Stop(t)
				o.exec("ALTER TABLE outbox_dead_letter ALTER letter RESTART 1",
					"UPDATE outbox_dead_letter SET letter_position = '00000001/0000ffff00000000/00000000', topic = NULL")
				o.Relay(t).Ready(t)
				o.exec(insert("a", 2))
				o.awaitDeadLetters("1 2")
				o.run("dead-letter", "retry")
				o.expect("1 2")
			})
		})
	}
}
