package deadletter

import (
	"strconv"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// A backlog of several batches is published in the background, before the new rows of its keys.
func TestBackgroundRelease(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, f *fixture.Fixture) {
		r := f.Relay(t).Ready(t)
		w := f.Writer(t)
		backlog := []oracle.Event{poison("0"), poison("1")}
		for i := range 100 {
			backlog = append(backlog, event(strconv.Itoa(i%2)))
		}

		fixture.Commit(t, w, backlog...)
		f.Settled(t)
		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		commit(t, w, event("0"))
		r.Await(t, "publishing dead letters in the background")

		commit(t, w, event("0"), event("1"), event("2"))
		f.Settled(t)
		awaitDeadLetters(t, f)
		r.Stop(t)
		if v := f.Verify(t, w.Committed()); v.Duplicates > 0 {
			t.Errorf("got %d duplicates", v.Duplicates)
		}
	}, fixture.Set("POLLING_BATCH_ROWS", "10"))
}
