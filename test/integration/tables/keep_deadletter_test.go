package tables

import (
	"testing"

	"walrelay/test/integration/fixture"
)

func TestRetryAndDiscard(t *testing.T) {
	each(t, func(t *testing.T, o *keptOutbox) {
		fixture.Contains(t, o.command(0, "doctor"), "outbox_dead_letter is writable")
		// These rows precede the first start, so the initial snapshot reads them.
		o.exec(insertRange("a", invalidTopic, 1, 1), insertRange("a", valid, 2, 2), insertRange("b", valid, 3, 3))
		relay := o.stream()
		o.exec(insertRange("a", valid, 4, 4), insertRange("c", invalidTopic, 5, 5), insertRange("b", valid, 6, 6))
		o.awaitDeadLetters("1 poison, 2 behind, 4 behind, 5 poison")
		o.expect(3, 6)
		o.Confirmed(t)
		relay.Kill(t)

		relay = o.stream()
		o.exec("UPDATE outbox_dead_letter SET topic = NULL WHERE letter_key = 'a'")
		o.command(0, "dead-letter", "retry", "--key", "a", "--wait", "50s")
		o.command(0, "dead-letter", "discard", "--key", "c", "--wait", "50s", "--yes")
		o.exec(insertRange("a", valid, 7, 7), insertRange("c", valid, 8, 8))
		o.expect(3, 6, 1, 2, 4, 7, 8)
		relay.Stop(t)
		o.await("8", "SELECT count(*) FROM outbox")
		if !o.undated {
			o.command(0, "audit", "--since", "1h", "--strict")
		}
	})
}

func TestDeletedRowsAreDeadLetteredFromTheWAL(t *testing.T) {
	each(t, func(t *testing.T, o *keptOutbox) {
		o.stream()
		o.command(0, "pause", "--topic", o.topic)
		o.exec(insertRange("a", valid, 1, 2)+"DELETE FROM outbox", insertRange("a", valid, 3, 3))
		o.awaitDeadLetters("1 paused, 2 paused, 3 paused")
		o.command(0, "resume", "--topic", o.topic)
		o.exec(insertRange("a", valid, 4, 4))
		o.expect(1, 2, 3, 4)
	})
}

func TestReleaseWaitsForASynchronousStandby(t *testing.T) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			o := newKeptOutbox(t, delivery, serialKey)
			o.stream()
			o.command(0, "pause", "--topic", o.topic)
			o.exec(insertRange("a", valid, 1, 2))
			o.awaitDeadLetters("1 paused, 2 paused")

			o.exec("CREATE TABLE commits (level text)",
				`CREATE FUNCTION record_commit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS
				 $$BEGIN INSERT INTO public.commits VALUES (current_setting('synchronous_commit')); RETURN NULL; END$$`,
				`CREATE CONSTRAINT TRIGGER record_commit AFTER UPDATE OF letter_done_at ON outbox_dead_letter
				 INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION record_commit()`)
			o.command(0, "resume", "--topic", o.topic)
			o.await("on on", "SELECT coalesce(string_agg(level, ' '), '') FROM commits")
		})
	}
}

// An asynchronous failover has made a published dead letter pending again. The statements of
// docs/advanced/without-marks.md must make the key end on its newest event.
func TestRecoveryFromALostRelease(t *testing.T) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			o := newKeptOutbox(t, delivery, serialKey)
			relay := o.stream()
			o.command(0, "pause", "--topic", o.topic)
			o.exec(insertRange("a", valid, 1, 2))
			o.awaitDeadLetters("1 paused, 2 paused")

			o.command(0, "resume", "--topic", o.topic)
			o.awaitDeadLetters("")
			o.exec(insertRange("b", valid, 3, 3))
			o.expect(1, 2, 3)
			o.Confirmed(t)
			relay.Stop(t)
			o.exec("DELETE FROM outbox_dead_letter WHERE id > 1", "UPDATE outbox_dead_letter SET letter_done_at = NULL")

			o.stream()
			o.awaitDeadLetters("")
			o.await("a", "SELECT DISTINCT letter_key FROM outbox_dead_letter WHERE letter_done_at > now() - interval '1 hour'")
			o.exec("WITH d AS (DELETE FROM outbox WHERE id = 2 RETURNING *) INSERT INTO outbox OVERRIDING SYSTEM VALUE SELECT * FROM d", insertRange("b", valid, 4, 4))
			o.expect(1, 2, 3, 1, 2, 4)
		})
	}
}

func TestDiscardIsRememberedWhileItsRowExists(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.exec(insertRange("a", invalidTopic, 1, 3))
	o.stream().Stop(t)
	o.exec("UPDATE outbox_dead_letter SET letter_request = 'discard', letter_done_at = now() - interval '2 days'", "DELETE FROM outbox WHERE payload = '2'")
	o.stream()
	o.await("1 3", "SELECT string_agg(payload::text, ' ' ORDER BY letter) FROM outbox_dead_letter")
}

func TestHaltsWithoutOptIn(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", uuidKey)
	o.Setenv("RELAY_KEEP_DEAD_LETTERS", "false")
	o.exec(insertRange("a", valid, 1, 1), insertRange("a", invalidTopic, 2, 2), insertRange("a", valid, 3, 3))
	fixture.Contains(t, o.command(1, "run"), "delete its row")

	o.exec("DELETE FROM outbox WHERE payload = '2'", insertRange("a", invalidTopic, 4, 4))
	output := o.command(1, "run")
	fixture.Contains(t, output, "skipping rows of the initial snapshot")
	fixture.Contains(t, output, "discards the rest of its transaction too")
	o.expect(1, 3)
	o.awaitDeadLetters("")
}
