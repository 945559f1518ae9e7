package deadletter

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// A stream that replays the row of a dead letter which blocks no key only has to mark it, so the checkpoint record lists it like
// a published row. Later records carry it on while it is locked. No session may conclude that its dead letter was published.
func TestReplayedDeadLetterStaysUnpublished(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.On(harness.Fresh(t, harness.NoSync())), // the open transaction would block new slots
				fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("RELAY_POISON_SCOPE", "row"))
			w, locker := f.Writer(t), f.DB.Connect(t)
			repair := func(key string) {
				f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE letter_key = '"+key+"'")
				sendRequest(t, f, "retry", "letter_key = '"+key+"'")
			}
			relay := f.Binary(t).Ready(t)
			fixture.Await(t, "the relay to stream", func() bool { return relay.Status(t).Phase == "streaming" })
			relay.Stop(t)
			commit(t, w, poison("a"), poison("b"))
			if _, err := locker.Exec(t.Context(), "BEGIN; SELECT FROM outbox WHERE aggregate_id = 'a' FOR UPDATE"); err != nil {
				t.Fatal(err)
			}
			relay = f.Binary(t)
			awaitDeadLetters(t, f, "a poison", "b poison")
			relay.Kill(t)

			relay = f.Binary(t) // replays both rows
			commit(t, w, event("c"))
			f.Events(t, 1)
			relay.Kill(t)

			f.Setenv("RELAY_MODE", mode)
			repair("b")
			relay = f.Binary(t)
			awaitDeadLetters(t, f, "a poison")
			relay.Kill(t)

			if _, err := locker.Exec(t.Context(), "COMMIT"); err != nil {
				t.Fatal(err)
			}
			relay = f.Binary(t)
			f.Settled(t)
			awaitDeadLetters(t, f, "a poison")
			repair("a")
			awaitDeadLetters(t, f)
			relay.Stop(t)
			if records := f.Events(t, 3); len(records) != 3 {
				t.Errorf("got %d records, want each of the 3 events once", len(records))
			}
		})
	}
}
