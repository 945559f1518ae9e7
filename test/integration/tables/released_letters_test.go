package tables

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// startProgram runs the relay of a binary.
func (o outbox) startProgram(path string) *fixture.Binary {
	o.t.Helper()
	return fixture.Program(o.t, path, o.RelayEnviron(o.t), "run").Ready(o.t)
}

// eachRelease runs a test with the binaries of the latest release, and of the last one that cannot read saved records.
func eachRelease(t *testing.T, test func(t *testing.T, released string)) {
	t.Parallel()
	for _, commit := range []string{fixture.LatestRelease, fixture.LastUncheckedRelease} {
		t.Run(commit, func(t *testing.T) {
			t.Parallel()
			test(t, fixture.Release(t, commit))
		})
	}
}

// One release stores rows, deleted rows and logical messages, each also as a tombstone, and the other publishes them.
func TestReleasesReadEachOthersDeadLetters(t *testing.T) {
	eachRelease(t, testReleasesReadEachOthersDeadLetters)
}

func testReleasesReadEachOthersDeadLetters(t *testing.T, released string) {
	current := fixture.Build(t)
	for name, c := range map[string]struct{ writer, reader, column string }{
		"upgrade":                         {released, current, "payload"},
		"upgrade with a replaced column":  {released, current, "body"},
		"rollback":                        {current, released, "payload"},
		"rollback with a replaced column": {current, released, "body"},
	} {
		if c.reader != current && released != fixture.Release(t, fixture.LatestRelease) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "wal", "", "RELAY_AFTER_PUBLISH=keep", "RELAY_KEEP_DEAD_LETTERS=true", "REPLICATION_MESSAGE_PREFIX=outbox")
			if c.column == "body" {
				o.exec("ALTER TABLE outbox ADD body jsonb, DROP payload")
			}
			o.Setenv("OUTBOX_COLUMN_PAYLOAD", c.column)
			o.run("migrate", "up", "--functions")

			r := o.startProgram(c.writer)
			o.run("pause", "--topic", o.topic())
			for _, payload := range []string{"'1'", "NULL"} {
				o.exec(insertValues("aggregate_id, "+c.column, "'deleted', "+payload)+"DELETE FROM outbox WHERE aggregate_id = 'deleted'",
					insertValues("aggregate_id, "+c.column, "'row', "+payload),
					"SELECT outbox_emit('Order', 'message', 'Created', "+payload+")")
			}
			o.awaitReasons("paused" + strings.Repeat(" paused", 5))
			r.Stop(t)

			o.startProgram(c.reader)
			o.resume()
			o.expectRecords("deleted=1 row=1 message=1 deleted=tombstone row=tombstone message=tombstone")
		})
	}
}

// After a rollback, a saved record is still no tombstone, and a supplied payload is used.
func TestReleaseReadsIncompleteDeadLetters(t *testing.T) {
	t.Parallel()
	released := fixture.Release(t, fixture.LatestRelease)
	o := newOutbox(t, "wal", serialID)
	o.pauseAndWrite(insert("a", 1))
	o.exec(insert("b", 2)+"DELETE FROM outbox", replacePayload)
	o.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
	r := o.Binary(t).Ready(t)
	o.awaitReasons("paused poison")
	o.repair("1", `if it is the stored value "payload"`)
	r.Stop(t)

	r = o.startProgram(released)
	o.resume()
	o.awaitReasons("poison")
	o.Walrelay(t, 1, "dead-letter", "retry")
	r.Stop(t)

	o.Binary(t).Ready(t)
	o.repair("2", `if it is the stored value "payload"`)
	o.run("dead-letter", "retry")
	o.expectAll("a=1 b=2")
}

// The deleted row predates only an optional column, so its saved record must not look like an invalid message.
func TestReleasePublishesCompleteDeadLetterWithRecord(t *testing.T) {
	t.Parallel()
	released := fixture.Release(t, fixture.LatestRelease)
	o := newOutbox(t, "wal", serialID+", note int")
	o.exec(replacePayload)
	o.Setenv("OUTBOX_COLUMN_PAYLOAD", "body")
	o.Binary(t).Ready(t).Stop(t)

	o.exec(insertValues("aggregate_id, body, note", "'a', '1', 5")+"DELETE FROM outbox", "ALTER TABLE outbox DROP note, ADD headers jsonb")
	r := o.Binary(t).Ready(t)
	o.awaitReasons("poison")
	fixture.Contains(t, o.run("dead-letter", "show", "1"), `"note":"5"`)
	r.Stop(t)

	o.startProgram(released)
	o.run("dead-letter", "retry")
	o.expectAll("a=1")
}
