package tables

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// resetIDs reuses ids without the new filenode that reveals a restart.
const resetIDs = "DELETE FROM outbox; SELECT setval('outbox_id_seq', 1, false);"

func TestReusedIDInOneTransactionIsPublishedAndReported(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "wal", serialID)
	r := o.Relay(t).Ready(t)
	o.exec(insert("a", 1) + resetIDs + insert("a", 2))
	o.expect("1 2")
	r.Await(t, "a row id was reused")
}

func TestReusedIDInCheckpointRecordIsReported(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", serialID, exactlyOnce)
	o.exec(insert("a", 1))

	// The lock keeps the row in the checkpoint record. An idle relay removes settled rows from it.
	locker := o.DB.Connect(t)
	if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
		t.Fatal(err)
	}

	first := o.Binary(t)
	o.expect("1")
	first.Kill(t)
	locker.Close(t.Context())
	o.exec(resetIDs + insert("a", 2))
	r := o.Relay(t)
	r.Await(t, "row_ids=1 ")
	fixture.Contains(t, r.Log(), "synchronous_commit=off")
}

func TestReusedIDOfARecreatedTableKeepsItsDeadLetter(t *testing.T) {
	t.Parallel()
	o := newOutbox(t, "polling", serialID, exactlyOnce)
	o.exec(poison("a", 1))
	r := o.Relay(t)
	o.awaitDeadLetters("1")
	r.Stop(t)
	o.exec(`DROP TABLE outbox CASCADE; CREATE TABLE outbox (`+serialID+`, aggregate_type text, aggregate_id text, event_type text,
		payload jsonb, topic text, published_at timestamptz)`, insert("b", 2))
	r = o.Relay(t)
	o.awaitSettled()
	r.Stop(t)
	o.exec(insert("b", 3), "UPDATE outbox_dead_letter SET topic = NULL, letter_request = 'retry'")
	o.Relay(t)
	o.expect("2 1 3")
}

// After a backend's crash, PostgreSQL can lose the commit of a published row and give its id to a new one. The relay
// sees only that its connections have ended. A deliberate restart of its session leaves no such doubt.
func TestReusedIDAfterALostConnectionIsPublished(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"polling", "auto"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			o := newOutbox(t, mode, serialID)
			b := o.Binary(t).Ready(t)
			if mode == "auto" {
				fixture.Await(t, "the relay streams", func() bool { return strings.Contains(b.Log(), `"msg":"streaming"`) })
			}

			b.Pause(t)
			o.exec(insert("a", 1))
			commit := o.lock("SELECT FROM outbox")
			b.Continue(t)
			o.expect("1")

			o.run("pause", "--topic", "other")
			o.exec(insert("b", 2))
			o.await("1", "SELECT count(published_at) FROM outbox")
			o.expect("1 2")

			b.Pause(t)
			o.await("0", "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datname = current_database() AND usename = '"+o.Role()+"'")
			commit(resetIDs + insert("a", 3))
			o.exec("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = current_database()")
			b.Continue(t)
			o.Settled(t)
			o.expect("1 2 3")
		})
	}
}
