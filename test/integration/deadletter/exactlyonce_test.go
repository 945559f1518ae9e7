package deadletter

import (
	"testing"
	"time"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// exactlyOnce runs the test in both modes with exactly-once delivery.
func exactlyOnce(t *testing.T, test func(t *testing.T, f *fixture.Fixture)) {
	for _, mode := range []string{"wal", "polling"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", mode), fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("POLLING_INTERVAL", "20ms"))
			test(t, f)
		})
	}
}

// verifyOnce fails the test on any loss, reordering or duplicate.
func verifyOnce(t *testing.T, f *fixture.Fixture, committed []oracle.Committed) {
	t.Helper()
	if v := f.Verify(t, committed); v.Duplicates > 0 {
		t.Errorf("exactly once: %d events are on Kafka again", v.Duplicates)
	}
}

// The relay is killed while it dead-letters rows, and again while it retries them.
func TestKillNineWithDeadLetters(t *testing.T) {
	exactlyOnce(t, func(t *testing.T, f *fixture.Fixture) {
		const kills = 10
		w := f.Writer(t)
		b := f.Binary(t).Ready(t)
		load := f.StartLoad(t, oracle.Load{Writers: 1, Rows: 3})

		want := []string{"a poison"}
		for n := range kills {
			commit(t, w, poison("a"), event("b"), event("a"))
			want = append(want, "a behind", "a behind")
			time.Sleep(time.Duration(n) * 5 * time.Millisecond) // vary the point of the crash
			b.Kill(t)
			b = f.Binary(t).Ready(t)
		}
		awaitDeadLetters(t, f, want[:2*kills]...)

		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		for n := range kills {
			time.Sleep(time.Duration(n) * 20 * time.Millisecond)
			b.Kill(t)
			b = f.Binary(t)
		}
		awaitDeadLetters(t, f)

		committed := append(load.Stop(), w.Committed()...)
		f.Settled(t)
		b.Ready(t).Stop(t)
		verifyOnce(t, f, committed)
	})
}

// Rows stay locked, and so pending in the outbox, while they are dead-lettered and retried. They
// must not be published twice.
func TestRetriedWhileLocked(t *testing.T) {
	exactlyOnce(t, func(t *testing.T, f *fixture.Fixture) {
		w := f.Writer(t)
		b := f.Binary(t).Ready(t)
		f.Walrelay(t, 0, "pause")
		commit(t, w, poison("a"), event("a"), event("b"))
		app := f.DB.Connect(t)
		if _, err := app.Exec(t.Context(), "BEGIN; SELECT FROM outbox FOR UPDATE"); err != nil {
			t.Fatal(err)
		}

		f.Walrelay(t, 0, "resume")
		awaitDeadLetters(t, f, "a poison", "a behind")
		f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL")
		sendRequest(t, f, "retry", "letter_reason = 'poison'")
		awaitDeadLetters(t, f)

		commit(t, w, event("a"), event("b"))
		f.Events(t, 5)
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "3", "SELECT count(*) FROM outbox WHERE published_at IS NULL")

		b.Kill(t)
		b = f.Binary(t).Ready(t)
		commit(t, w, event("a"))
		f.Events(t, 6)
		if _, err := app.Exec(t.Context(), "COMMIT"); err != nil {
			t.Fatal(err)
		}
		f.Settled(t)
		b.Stop(t)
		verifyOnce(t, f, w.Committed())
	})
}
