package platforms

import (
	"strings"
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// The primary and its relay fail, and the standby's slot lags what Kafka has. A new relay must mark
// the remaining rows without publishing duplicates.
func TestFailoverToAnOlderSlot(t *testing.T) {
	t.Parallel()
	p := newPair(t, 17, map[string]string{"synchronized_standby_slots": "standby"}, map[string]string{"sync_replication_slots": "on"})
	p.Setenv("RELAY_DELIVERY", "exactly-once")
	first := p.Binary(t).Ready(t)
	all := oracle.Load{Until: 500}.Run(t.Context(), t, p.DB, p.Table)
	p.awaitSlot(t)

	all = append(all, oracle.Load{Until: 500}.Run(t.Context(), t, p.DB, p.Table)...)
	p.Events(t, 800)
	first.Kill(t)
	p.fail(t)
	left := p.DB.Text(t, "SELECT count(*) FROM outbox WHERE published_at IS NULL")
	second := p.Relay(t).Ready(t)
	all = append(all, oracle.Load{Until: 500}.Run(t.Context(), t, p.DB, p.Table)...)
	p.Events(t, 1500)
	p.Settled(t)
	second.Stop(t)
	if v := p.Verify(t, all); v.Duplicates > 0 {
		t.Errorf("%d of %d events are on Kafka twice", v.Duplicates, len(all))
	}
	t.Logf("%d events; %s rows were not marked on the new primary", len(all), left)
}

// Exactly-once without walrelay_state exits with an error that gives the fix.
func TestExactlyOnceIsRefused(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("RELAY_MODE", "polling"))
	f.UseRelayRole(t)
	f.DB.Exec(t, "DROP TABLE walrelay_state")
	b := f.Binary(t)
	if code := b.Code(t); code != 1 {
		t.Errorf("exit code %d", code)
	}

	for _, text := range []string{"RELAY_DELIVERY=exactly-once", "run walrelay migrate up"} {
		if !strings.Contains(b.Log(), text) {
			t.Errorf("the log does not contain %q", text)
		}
	}
}
