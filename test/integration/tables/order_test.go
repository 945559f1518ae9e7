package tables

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

func TestKeyEndsOnNewestEventAfterCrashWithLockedRow(t *testing.T) {
	for _, after := range []string{"mark", "delete"} {
		t.Run(after, func(t *testing.T) {
			inBothModes(t, func(t *testing.T, mode string) {
				o := newOutbox(t, mode, "", "RELAY_AFTER_PUBLISH="+after)
				o.Relay(t).Ready(t).Stop(t)
				o.exec(insert("a", 1), insert("a", 2))
				commit := o.lock("SELECT FROM outbox WHERE id = 1")
				relay := o.Binary(t)
				o.expect("1 2")

				o.exec(insert("a", 3), insert("b", 4))
				o.await("0", "SELECT count(*) FROM outbox WHERE id = 4 AND published_at IS NULL")
				relay.Kill(t)
				commit("")
				o.Setenv("RELAY_MODE", "polling")
				o.Relay(t)
				o.expect("1 2 3 4 1 2 3")
			})
		})
	}
}

func TestLockedDeadLetterIsNotRedeliveredAfterNewerEvents(t *testing.T) {
	inBothModes(t, func(t *testing.T, mode string) {
		o := newOutbox(t, mode, "")
		o.run("pause", "--topic", o.topic(), "--wait", "0")
		r := o.Relay(t).Ready(t)
		o.exec(insert("a", 1), insert("a", 2))
		o.awaitDeadLetters("1 2")

		commit := o.lock("SELECT FROM outbox_dead_letter WHERE id = 1")
		o.run("resume", "--topic", o.topic(), "--wait", "0")
		r.Await(t, "publishing is blocked")
		o.exec(insert("a", 3))
		commit("")
		o.awaitDeadLetters("")
		o.expect("1 2 3")
	})
}

const uuidID = "id uuid PRIMARY KEY DEFAULT gen_random_uuid()"

func TestPolledUUIDTableKeepsInsertionOrder(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		created      string
		transactions []string
	}{
		"savepoint": {"timestamptz DEFAULT now()",
			[]string{"BEGIN;" + insert("a", 1) + "SAVEPOINT s;" + insert("a", 2) + "RELEASE s;" + insert("a", 3) + "COMMIT"}},
		"transactions in the same second": {"timestamp(0) DEFAULT '2026-01-01'", []string{insert("a", 1) + insert("a", 2), insert("a", 3)}},
		// Only the system column cmin shows the insertion order here. The rolled-back UPDATE with which
		// the relay tests its write access at startup must not overwrite it.
		"physical order reversed": {"timestamptz DEFAULT now()", []string{insert("a", 1) + insert("a", 2) + insert("a", 3),
			"CREATE INDEX reversed ON outbox (payload DESC); CLUSTER outbox USING reversed"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, "polling", uuidID+", created_at "+c.created)
			o.exec(c.transactions...)
			r := o.Relay(t)
			o.expect("1 2 3")
			fixture.Contains(t, r.Log(), "polling can reorder events")
		})
	}
}

func TestCommitTimestampsOrderSavepoints(t *testing.T) {
	t.Parallel()
	server := harness.Postgres(t, harness.Setting("track_commit_timestamp", "on"))
	o := outbox{fixture.New(t, fixture.On(server), fixture.Set("RELAY_MODE", "polling")), t}
	o.exec("DROP TABLE outbox_dead_letter; ALTER TABLE outbox DROP id, DROP created_at")
	o.Setenv("OUTBOX_COLUMN_ID", "event_id")
	o.exec("BEGIN;"+insert("a", 1)+"SAVEPOINT s;"+insert("a", 2)+"RELEASE s;"+insert("a", 3)+"COMMIT", insert("a", 4))
	o.Relay(t)
	o.expect("1 2 3 4")
}
