package upgrades

import (
	"fmt"
	"testing"
	"time"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// Upgrade and rollback preserve dead letters, blocked rows and finished retries. In polling mode,
// migrations run before the upgrade.
func testDeadLetters(t *testing.T, released program) {
	each(t, []string{"wal", "polling"}, func(t *testing.T, mode, delivery string) {
		f := newTable(t, released, mode, delivery)
		w := f.Writer(t)
		r := succession{f: f}
		r.begin(t, released).Ready(t)
		load := f.StartLoad(t, oracle.Load{Writers: 2, Rows: 5, Mixed: true, Pause: 80 * time.Millisecond})

		for _, change := range released.changes() {
			commit(t, w, "a", "b")
			fixture.Commit(t, w, poison("a"))
			fixture.Commit(t, w, poison("b"))
			commit(t, w, "a", "b", "c")
			awaitBlocked(t, f, 4)

			fixAndRetry(t, f, change[0], "b")
			awaitBlocked(t, f, 2)
			if change[1] == current && mode == "polling" {
				current.command(t, f, "migrate", "up")
			}

			r.kill(t)
			r.begin(t, change[1]).Ready(t)
			commit(t, w, "a", "b")
			awaitBlocked(t, f, 3)
			fixAndRetry(t, f, change[1], "a")
			awaitBlocked(t, f, 0)
			commit(t, w, "a")
		}
		r.end(t, append(load.Stop(), w.Committed()...))
	})
}

// The released binary is killed before it can write a dead letter, but after publishing later rows.
// In exactly-once, its checkpoint precedes the dead letter and lists those rows.
func testUnwrittenDeadLetter(t *testing.T, released program) {
	each(t, []string{"wal"}, func(t *testing.T, mode, delivery string) {
		f := newTable(t, released, mode, delivery)
		w := f.Writer(t)
		r := succession{f: f}
		r.begin(t, released).Ready(t)
		application := f.DB.Connect(t)
		if _, err := application.Exec(t.Context(), "BEGIN; LOCK TABLE outbox_dead_letter IN EXCLUSIVE MODE"); err != nil {
			t.Fatal(err)
		}

		fixture.Commit(t, w, fixture.Order("b"), poison("a"), fixture.Order("a"), fixture.Order("b"))
		commit(t, w, "b", "c", "a")
		f.Events(t, 4)

		r.kill(t)
		if _, err := application.Exec(t.Context(), "COMMIT"); err != nil {
			t.Fatal(err)
		}

		r.begin(t, current)
		commit(t, w, "a", "b")
		awaitBlocked(t, f, 4)
		fixAndRetry(t, f, current, "a")
		r.end(t, w.Committed())
	})
}

// An event of a topic outside ROUTER_TOPIC_ALLOW blocks its key only there, even if its dead letter is from a
// release that blocks every topic. Both topics keep their order through a rollback.
func testUnlistedTopic(t *testing.T, released program) {
	t.Parallel()
	f := newTable(t, released, "wal", "at-least-once")
	f.Setenv("ROUTER_TOPIC_ALLOW", f.Service+".order.*")
	w := f.Writer(t)
	r := succession{f: f}

	unlisted := fixture.Order("a")
	unlisted.AggregateType = "Invoice"
	write := func() {
		fixture.Commit(t, w, unlisted, fixture.Order("a"))
		f.Settled(t)
	}

	r.begin(t, released).Ready(t)
	write()
	r.runs.Stop(t)

	r.begin(t, current).Ready(t)
	awaitBlocked(t, f, 1)
	write()
	awaitBlocked(t, f, 2)
	r.runs.Stop(t)

	r.begin(t, released).Ready(t)
	write()
	r.runs.Stop(t)

	f.Remove("ROUTER_TOPIC_ALLOW")
	r.begin(t, released).Ready(t)
	write()
	released.command(t, f, "dead-letter", "retry")
	awaitBlocked(t, f, 0)
	r.end(t, w.Committed())
}

// commit writes an event of each key, in a transaction of its own.
func commit(t *testing.T, w *oracle.Writer, keys ...string) {
	t.Helper()
	for _, key := range keys {
		fixture.Commit(t, w, fixture.Order(key))
	}
}

// poison is an event that cannot be published.
func poison(key string) oracle.Event {
	event := fixture.Order(key)
	event.Topic = "not a topic"
	return event
}

// awaitBlocked waits until n events are dead-lettered or blocked.
func awaitBlocked(t *testing.T, f *fixture.Fixture, n int) {
	t.Helper()
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, fmt.Sprint(n), "SELECT count(*) FROM outbox_dead_letter WHERE letter_done_at IS NULL")
}

// fixAndRetry fixes a key's dead letters and retries them with the given binary.
func fixAndRetry(t *testing.T, f *fixture.Fixture, p program, key string) {
	t.Helper()
	f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE aggregate_id = '"+key+"'")
	p.command(t, f, "dead-letter", "retry", "--key", key)
}
