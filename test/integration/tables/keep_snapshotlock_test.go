package tables

import (
	"strings"
	"testing"

	"walrelay/test/harness/logcheck"
	"walrelay/test/integration/fixture"
)

// A lock timeout aborts the transaction in which the snapshot writes its dead letters and its progress.
func TestSnapshotWaitsForALockedDeadLetterTable(t *testing.T) {
	o := newKeptOutbox(t, "at-least-once", serialKey)
	o.exec(insertRange("a", valid, 1, 2), insertRange("b", invalidTopic, 3, 3))
	locker := o.DB.Connect(t)
	if _, err := locker.Exec(t.Context(), "BEGIN; LOCK outbox_dead_letter IN SHARE MODE"); err != nil { // as CREATE INDEX does
		t.Fatal(err)
	}

	relay := o.Binary(t)
	const waiting = " FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
	o.await("1", "SELECT count(*)"+waiting)
	firstAttempt := o.DB.Text(t, "SELECT now()")
	o.await("1", "SELECT count(*)"+waiting+" AND xact_start > '"+firstAttempt+"'")
	fixture.Await(t, "the warning names the table", func() bool { return strings.Contains(relay.Log(), "or the dead-letter table") })
	if _, err := locker.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}

	o.await("3", "SELECT string_agg(payload::text, ' ') FROM outbox_dead_letter")
	o.exec(insertRange("a", valid, 4, 4))
	o.expect(1, 2, 4)
	logcheck.Absent(t, relay.Log(), "session ended")
}
