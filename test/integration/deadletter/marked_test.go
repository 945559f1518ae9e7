package deadletter

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// A row that is marked while it waits in the slot gets no dead letter.
func TestMarkedRowIsNotReportedAsDeadLettered(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.Setenv("RELAY_MODE", "wal")
	w := f.Writer(t)
	r := f.Relay(t).Ready(t)
	commit(t, w, event("first"))
	f.Settled(t)
	r.Stop(t)
	commit(t, w, poison("a"), event("a"))
	f.DB.Exec(t, "UPDATE outbox SET published_at = now()")

	r = f.Relay(t).Ready(t)
	commit(t, w, event("b"))
	f.Settled(t)
	if n := r.Metric(t, "walrelay_rows_held_total"); n != 0 || strings.Contains(r.Log(), "row dead-lettered") {
		t.Fatalf("%v rows are counted as dead-lettered:\n%s", n, r.Log())
	}
	r.Await(t, "event discarded: it cannot be published, and its row is marked")
	if n := r.Metric(t, "walrelay_events_given_up_total"); n != 1 {
		t.Errorf("%v events are counted as discarded, want 1", n)
	}
	awaitDeadLetters(t, f)
}
