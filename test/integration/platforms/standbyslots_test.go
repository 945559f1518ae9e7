package platforms

import (
	"fmt"
	"strings"
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/integration/fixture"
)

// While a standby of synchronized_standby_slots is down, neither the disk guard nor a refused replication
// connection may lead to polling, which would publish an event that the standby lacks.
func TestNoFallbackOvertakesASynchronizedStandby(t *testing.T) {
	t.Parallel()
	const reason = "because events must wait for the standbys of synchronized_standby_slots"
	p := newPair(t, 17, map[string]string{"synchronized_standby_slots": "standby"}, map[string]string{"sync_replication_slots": "on"})
	p.DB.Exec(t, "ALTER SYSTEM RESET synchronous_standby_names")
	p.DB.Exec(t, "SELECT pg_reload_conf()")
	p.Setenv("RELAY_MODE", "auto")
	p.Setenv("REPLICATION_MAX_RETAINED_WAL", "64MiB")
	p.Setenv("DATABASE_URL", p.DB.URL())
	role := p.UseRelayRole(t)
	r := p.Relay(t).Ready(t)
	r.Await(t, "msg=streaming")
	if err := p.standby.Control().Stop(t.Context(), localdev.Fast); err != nil {
		t.Fatal(err)
	}

	p.DB.Exec(t, fmt.Sprintf(insertOrder, "outbox"))
	expectWaiting := func(r *fixture.Relay, message string) {
		t.Helper()
		fixture.Await(t, "the relay waits or polls", func() bool {
			return strings.Contains(r.Log(), message) || strings.Contains(r.Log(), "polling instead of following the WAL")
		})
		if !strings.Contains(r.Log(), message) || p.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL") != "1" {
			t.Fatalf("the relay did not wait for the standby:\n%s", r.Log())
		}
	}

	p.DB.Exec(t, "SELECT count(pg_logical_emit_message(false, 'fill', repeat('x', 1000000), true)) FROM generate_series(1, 70)")
	expectWaiting(r, "the relay keeps the slot, "+reason)
	if advice := fmt.Sprint(expectFinding(t, p.Fixture, "slot", "warn", "REPLICATION_MAX_RETAINED_WAL").Fix); strings.Contains(advice, "drop") {
		t.Errorf("doctor advises %s, but the standby's slot retains the same WAL", advice)
	}
	r.Stop(t)
	p.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_replication_slots WHERE active")

	p.DB.Exec(t, "ALTER ROLE "+role+" NOREPLICATION")
	r = p.Relay(t)
	expectWaiting(r, "not polling, "+reason)

	p.DB.Exec(t, "ALTER ROLE "+role+" REPLICATION")
	if err := p.standby.Control().Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.Events(t, 1)
	r.Stop(t)
}
