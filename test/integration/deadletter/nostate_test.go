package deadletter

import (
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// A crash moves the slot back to before a published row, which the new settings do not allow. Without
// walrelay_state, only the note in the WAL keeps it from being dead-lettered after a newer event.
func TestCrashWithoutStateTable(t *testing.T) {
	t.Parallel()
	server := harness.Fresh(t)
	f := fixture.New(t, fixture.On(server), fixture.Set("RELAY_MODE", "wal"), fixture.Set("RELAY_AFTER_PUBLISH", "delete"))
	f.DB.Exec(t, "REVOKE ALL ON walrelay_state FROM "+f.UseRelayRole(t))

	run := func(payload string) {
		r := f.Relay(t).Ready(t)
		insert(t, f, payload)
		f.Confirmed(t)
		r.Stop(t)
	}

	run("'1'")
	f.Setenv("ROUTER_TOPIC_ALLOW", "none")
	run("'2'")
	if err := server.Control().Kill(); err != nil {
		t.Fatal(err)
	}
	if err := server.Control().Start(t.Context()); err != nil {
		t.Fatal(err)
	}

	run("'3'")
	if got := f.DB.Text(t, "SELECT string_agg(payload::text, ' ' ORDER BY letter) FROM outbox_dead_letter"); got != "2 3" {
		t.Errorf("the dead letters are %q, want 2 and 3", got)
	}
}
