package tables

import (
	"regexp"
	"strings"
	"testing"
)

// imitateMove gives the dead letters what a move without walrelay_state onto a slower clock leaves: a time in the future,
// and a position beyond the end of the WAL. It returns a function that lets the server pass both.
func (o outbox) imitateMove() (catchUp func()) {
	ahead := o.DB.Text(o.t, "SELECT pg_current_wal_insert_lsn() + 64 * 1024 * 1024")
	o.exec(`UPDATE outbox_dead_letter SET letter_held_at = now() + interval '1 hour',
		letter_position = '00000001/' || lpad(to_hex(('` + ahead + `'::pg_lsn - '0/0')::bigint), 16, '0') || '/00000000'`)
	return func() {
		o.await("true", "SELECT (pg_switch_wal() > '"+ahead+"')::text FROM pg_logical_emit_message(false, 'other', '')")
		o.exec("UPDATE outbox_dead_letter SET letter_held_at = now()")
	}
}

// retryOne leaves a completed dead letter with the payload 1, and no running relay.
func (o outbox) retryOne() {
	r := o.Relay(o.t)
	r.Await(o.t, "msg=streaming")
	o.exec(poison("a", 1))
	o.awaitDeadLetters("1")
	o.exec("UPDATE outbox_dead_letter SET topic = NULL")
	o.run("dead-letter", "retry")
	r.Stop(o.t)
}

// runUntil runs a relay until it has logged the text, and returns its log.
func (o outbox) runUntil(text string) string {
	r := o.Relay(o.t)
	r.Await(o.t, text)
	r.Stop(o.t)
	return r.Log()
}

// The cases do not run in parallel, because each of them advances the server's WAL.
func TestPositionBeyondTheWALIsNeverUsedToResume(t *testing.T) {
	for _, name := range []string{"completed", "paused topic", "paused relay", "halt", "halt with only SELECT"} {
		t.Run(name, func(t *testing.T) {
			o := newOutbox(t, "wal", "")
			o.retryOne()
			started := "msg=streaming"
			switch name {
			case "paused topic":
				r := o.Relay(t)
				r.Await(t, started)
				o.run("pause", "--topic", "other")
				o.exec(insertTo("'other'", "b", 9))
				o.awaitDeadLetters("9")
				r.Stop(t)
			case "paused relay":
				o.run("pause")
				started = "paused"
			case "halt with only SELECT":
				o.Setenv("RELAY_ON_POISON", "halt")
				o.exec("REVOKE UPDATE ON outbox_dead_letter FROM " + o.UseRelayRole(t))
			case "halt":
				o.Setenv("RELAY_ON_POISON", "halt")
			}

			catchUp := o.imitateMove()
			log := o.runUntil(started)
			switch name {
			case "paused relay":
				o.run("resume")
			case "halt with only SELECT":
				o.exec(strings.ReplaceAll(regexp.MustCompile(`UPDATE [^;]*;`).FindString(log), `\"`, `"`))
			}
			o.exec(insert("a", 2))
			catchUp()

			o.Relay(t)
			o.exec(insert("a", 3))
			o.Settled(t)
			o.expect("1 2 3")
		})
	}
}

// A promoted standby inherits positions of an earlier timeline, which lie before the end of its WAL.
func TestPositionOfAnotherTimelineStaysValid(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", "")
	o.retryOne()
	o.exec("UPDATE outbox_dead_letter SET letter_position = overlay(letter_position PLACING '00000000' FROM 1)")
	o.runUntil("msg=streaming")
	o.await("1", "SELECT count(letter_position) FROM outbox_dead_letter")
}
