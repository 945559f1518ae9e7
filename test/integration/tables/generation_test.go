package tables

import (
	"testing"

	"walrelay/test/integration/fixture"
)

// These tests restart the ids of a table in which nothing else identifies a row.

const exactlyOnce = "RELAY_DELIVERY=exactly-once"

func (o outbox) awaitSettled() {
	o.t.Helper()
	o.await("0", "SELECT count(*) FROM outbox WHERE published_at IS NULL")
}

func inSavepoint(sql string) string { return "BEGIN; SAVEPOINT s; " + sql + "COMMIT" }

func TestRestartedIDsInSlotBacklog(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ first, second, deadLetters, published string }{
		"old event is poison": {poison("a", 1), insert("b", 2), "1", "2 3"},
		"new event is poison": {insert("a", 1), poison("b", 2), "2", "1 3"},
		"both are poison":     {poison("a", 1), poison("b", 2), "1 2", "3"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", serialID)
			o.Binary(t).Ready(t).Stop(t)
			o.exec(c.first, truncate, c.second, insert("c", 3))
			o.Binary(t)
			o.expect(c.published)
			o.awaitDeadLetters(c.deadLetters)
			o.awaitSettled()
		})
	}
}

// The checkpoint record lists the last published rows even after a clean stop.
func TestRestartedIDsInCheckpointRecord(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, serialID, exactlyOnce)
		o.Binary(t).Ready(t).Stop(t)
		for _, want := range []string{"1", "1 1", "1 1 1"} { // equal content does not make a duplicate
			o.exec(insert("a", 1))
			r := o.Binary(t)
			o.expect(want)
			o.awaitSettled()
			r.Stop(t)
			o.exec(truncate)
		}
	})
}

// Across a reconnect the relay remembers that it published row 1. It must still publish a new row
// that reuses this id.
func TestRestartedIDsBetweenSessions(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, exactlyOnce)
	o.Binary(t).Ready(t).Stop(t)
	o.exec(insert("a", 1))
	commit := o.lock("SELECT FROM outbox")
	o.Binary(t)
	o.expect("1")

	commit(truncate + insert("a", 2) + "SELECT pg_terminate_backend(active_pid, 10000) FROM pg_replication_slots WHERE database = current_database();")
	o.expect("1 2")
	o.awaitSettled()
}

func TestRestartedIDsDoNotCompleteAnOlderDeadLetter(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, serialID, exactlyOnce)
		r := o.Binary(t).Ready(t)
		o.exec(poison("a", 1))
		o.awaitDeadLetters("1")

		o.exec(truncate, insert("b", 2))
		o.expect("2")
		r.Stop(t)
		// Nor may its retry settle the pending row that has its id now.
		o.exec(truncate, insert("b", 3), "UPDATE outbox_dead_letter SET topic = NULL, letter_request = 'retry'")
		o.Binary(t)
		o.expect("2 1 3")
		o.awaitSettled()
	})
}

func TestRestartedIDsSurviveDiscardOfAnOlderDeadLetter(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", serialID)
	o.exec(poison("a", 1))
	r := o.Binary(t)
	o.awaitDeadLetters("1")
	fixture.Contains(t, o.run("dead-letter", "show", "1"), "not a topic")

	o.exec(truncate, insert("b", 2))
	o.awaitSettled()
	r.Stop(t)
	o.exec("UPDATE outbox_dead_letter SET letter_request = 'discard'")
	o.Binary(t)
	o.awaitDeadLetters("")
	o.await("1", "SELECT count(*) FROM outbox")
}

// Only the slot has event 1. It cannot tell which row 1 was polled, so it publishes both.
func TestRestartedIDsWhilePolling(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "auto", serialID)
	r := o.Binary(t)
	o.await("1", "SELECT count(*) FROM walrelay_state WHERE phase = 'streaming'")
	r.Stop(t)
	o.exec(insert("a", 1), truncate, insert("a", 2), "UPDATE walrelay_state SET phase = 'polling' WHERE phase = 'streaming'")
	o.Binary(t)
	o.expect("2 1 2")
}

// The xmin of a row from a savepoint differs from the streamed xid, so only its generation matches.
func TestRestartedIDsKeepExactlyOnceAcrossACrash(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, serialID, exactlyOnce)
		o.Binary(t).Ready(t).Stop(t)
		o.exec(inSavepoint(insert("a", 1)))
		r := o.Binary(t)
		o.awaitSettled()
		r.Stop(t)

		o.exec(truncate, insert("a", 2))
		commit := o.lock("SELECT FROM outbox")
		r = o.Binary(t)
		o.expect("1 2")

		r.Kill(t)
		commit("")
		o.Binary(t)
		o.exec(insert("a", 3))
		o.expect("1 2 3")
		o.exec(inSavepoint(insert("a", 4)))
		o.awaitSettled()
		o.expect("1 2 3 4")
	})
}

func TestRestartedIDsWithKeep(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", exactlyOnce)
	o.Binary(t).Ready(t).Stop(t)
	o.exec(poison("a", 1), truncate, poison("b", 2), insert("c", 3))
	r := o.Binary(t)
	o.expect("3")
	o.awaitDeadLetters("1 2")
	r.Stop(t)
	o.exec(truncate, insert("c", 4), insert("c", 5), "UPDATE outbox_dead_letter SET topic = NULL, letter_request = 'retry'")
	o.Binary(t)
	o.expect("3 1 2 4 5")
}

func TestRestartedIDsBeforeInitialSnapshot(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID, "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", "RELAY_EXISTING_ROWS=publish")
	o.exec("ALTER TABLE outbox DROP published_at", truncate, poison("a", 1), insert("b", 2))
	r := o.Binary(t)
	o.expect("2")
	o.awaitDeadLetters("1")
	fixture.Contains(t, r.Log(), "publishing the initial snapshot")
}
