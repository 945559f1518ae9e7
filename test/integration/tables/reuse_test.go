package tables

import "testing"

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
	o.Relay(t).Await(t, "row_ids=1 ")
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
