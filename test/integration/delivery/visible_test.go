package delivery

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The walsender sends a commit that is flushed but still invisible, waiting for a synchronous
// standby. Marking its row would silently match nothing, so its LSN must not be confirmed yet.
func TestPublishedBeforeItIsVisible(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t, harness.NoSync(),
		harness.Setting("synchronous_commit", "local"), harness.Setting("synchronous_standby_names", "absent"))
	f := fixture.New(t, fixture.On(server))
	r := f.Relay(t).Ready(t)

	ctx := fixture.Within(t, fixture.Limit)
	waiting := f.DB.Connect(t)
	if _, err := waiting.Exec(ctx, "SET synchronous_commit = on"); err != nil {
		t.Fatal(err)
	}

	id := newEventID()
	done := make(chan error, 1)
	go func() {
		_, err := waiting.Exec(ctx, insertRow, id, "waits")
		done <- err
	}()

	records := f.Events(t, 1)
	at, _ := harness.HeaderOf(records[0], "position")
	hex := strings.Split(at, "/")
	if len(hex) != 3 {
		t.Fatalf("position %q", at)
	}
	start := position(t, hex[1][:8]+"/"+hex[1][8:]) // LSN of the commit record

	// A later transaction is published and marked. Confirming its LSN would skip the invisible one.
	w := f.Writer(t)
	fixture.Commit(t, w, order("later"))
	f.Events(t, 2)
	f.DB.Eventually(ctx, t, "1", "SELECT count(*) FROM outbox WHERE published_at IS NOT NULL")
	awaitFeedback(t, f)
	if n := f.DB.Text(t, "SELECT count(*) FROM outbox"); n != "1" {
		t.Fatalf("the server shows %s rows: it has not held the commit back", n)
	}
	if got := confirmed(t, f); got > start {
		t.Errorf("no early ack: %s is confirmed, and the row that commits at %s cannot be settled yet", got, start)
	}

	f.DB.Exec(t, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	f.Settled(t)
	r.Stop(t)

	// If the row were left unmarked, this relay would publish it again.
	f.Relay(t).Ready(t).Stop(t)
	row := oracle.Committed{EventID: id, Key: "waits"}
	if v := f.Verify(t, append(w.Committed(), row)); v.Duplicates > 0 {
		t.Errorf("bounded duplicates: %d without a crash", v.Duplicates)
	}
}
