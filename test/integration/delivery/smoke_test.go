// These tests run the main paths of the program with its default mode, on real servers. They are the
// part of make test that needs servers, so they must stay short.

package delivery

import (
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// install runs migrate up, and leaves only the relay's role for all later commands.
func install(t *testing.T, opts ...fixture.Option) *fixture.Fixture {
	t.Helper()
	t.Parallel()
	f := fixture.New(t, append(opts, fixture.Bare(), fixture.Set("RELAY_MODE", "auto"), fixture.Set("REPLICATION_RETRY_INTERVAL", "1s"))...)
	f.Walrelay(t, 0, "migrate", "up")
	f.UseRelayRole(t)
	return f
}

// awaitStream waits until the relay has started its nth stream.
func awaitStream(t *testing.T, relay *fixture.Binary, n int) {
	t.Helper()
	fixture.Await(t, "the relay streams", func() bool { return strings.Count(relay.Log(), `"msg":"streaming"`) >= n })
}

func start(t *testing.T, f *fixture.Fixture) *fixture.Binary {
	t.Helper()
	relay := f.Binary(t)
	awaitStream(t, relay, 1)
	return relay
}

// finish stops the relay once no row is pending, checks delivery and order, and counts the duplicates.
func finish(t *testing.T, f *fixture.Fixture, relay *fixture.Binary, committed []oracle.Committed) (duplicates int) {
	t.Helper()
	f.Settled(t)
	relay.Stop(t)
	return f.Verify(t, committed).Duplicates
}

func TestFirstEvent(t *testing.T) {
	f := install(t)
	f.Walrelay(t, 0, "doctor")
	relay := start(t, f)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("42"))
	if r := f.Events(t, 1)[0]; r.Topic != f.Service+".order.created" || string(r.Key) != "42" || string(r.Value) != "{}" {
		t.Errorf("got topic %s, key %s and value %s", r.Topic, r.Key, r.Value)
	}
	f.Confirmed(t)

	encrypted := f.DB.Text(t, "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = '"+f.Role()+"'")
	if encrypted != "t" {
		t.Errorf("the relay's connections do not all use TLS and its role: %q", encrypted)
	}
	if n := finish(t, f, relay, w.Committed()); n > 0 {
		t.Errorf("%d duplicates", n)
	}
	f.Walrelay(t, 0, "audit", "--strict")
}

func TestKillNineWithDefaults(t *testing.T) {
	t.Parallel()
	for _, delivery := range []string{"at-least-once", "exactly-once"} {
		t.Run(delivery, func(t *testing.T) {
			f := install(t, fixture.Set("RELAY_DELIVERY", delivery))
			relay := start(t, f)
			load := f.StartLoad(t, oracle.Load{Rows: 3})

			for range 3 {
				f.More(t, 100)
				relay.Kill(t)
				relay = start(t, f)
			}
			if n := finish(t, f, relay, load.Stop()); n > 0 && delivery == "exactly-once" {
				t.Errorf("%d duplicates", n)
			}
		})
	}
}

// The events that were committed while the slot was missing are published from the table.
func TestSlotLoss(t *testing.T) {
	f := install(t)
	relay := start(t, f)
	w := f.Writer(t)
	fixture.Commit(t, w, fixture.Order("a"))
	f.Settled(t)
	relay.Stop(t)
	f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "f", "SELECT active FROM pg_replication_slots WHERE slot_name = '"+f.Slot+"'")

	f.DB.Exec(t, "SELECT pg_drop_replication_slot('"+f.Slot+"')")
	fixture.Commit(t, w, fixture.Order("a"), fixture.Order("b"))
	relay = start(t, f)
	fixture.Commit(t, w, fixture.Order("a"))
	if n := finish(t, f, relay, w.Committed()); n > 0 {
		t.Errorf("%d duplicates", n)
	}
}

// An unpublishable row blocks only its own key, until it is corrected and retried.
func TestDeadLetter(t *testing.T) {
	f := install(t)
	relay := start(t, f)
	w := f.Writer(t)
	invalid := fixture.Order("a")
	invalid.Topic = "not a topic"
	fixture.Commit(t, w, invalid, fixture.Order("a"), fixture.Order("b"))
	f.Settled(t)
	if records := f.Events(t, 1); len(records) != 1 || string(records[0].Key) != "b" {
		t.Fatalf("%d records before the retry, the first with key %s; want only b", len(records), records[0].Key)
	}
	if list := f.Walrelay(t, 0, "dead-letter", "list"); !strings.Contains(list, "not a topic") {
		t.Errorf("the list lacks the cause:\n%s", list)
	}

	f.DB.Exec(t, "UPDATE outbox_dead_letter SET topic = NULL WHERE letter_reason = 'poison'")
	f.Walrelay(t, 0, "dead-letter", "retry")
	f.Events(t, 3)
	if n := finish(t, f, relay, w.Committed()); n > 0 {
		t.Errorf("%d duplicates", n)
	}
}
