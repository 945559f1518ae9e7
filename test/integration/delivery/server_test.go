package delivery

import (
	"testing"

	"walrelay/internal/localdev"
	"walrelay/test/harness"
	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// Terminating the relay's backends under load causes no duplicates, because the next session
// inherits the acknowledged position.
func TestConnectionsAreTerminated(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	r := f.Relay(t).Ready(t)
	load := f.StartLoad(t, oracle.Load{Rows: 3})
	walsender := "application_name = 'walrelay' AND backend_type = 'walsender'"
	client := "application_name = 'walrelay' AND backend_type = 'client backend'"
	for _, which := range []string{walsender, client, walsender + " OR " + client, walsender} {
		f.More(t, 300)
		// Wait until both connections are re-established.
		f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "2",
			"SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'walrelay'")
		if n := f.DB.Text(t, "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity WHERE datname = current_database() AND ("+which+")"); n == "0" {
			t.Errorf("no connection was ended: %s", which)
		}
	}

	f.More(t, 300)
	committed := load.Stop()
	f.Settled(t)
	r.Stop(t)
	if n := r.Reconnects(t); n < 3 {
		t.Errorf("%d sessions were ended", n)
	}
	if v := f.Verify(t, committed); v.Duplicates > 0 {
		t.Errorf("%d events were published twice", v.Duplicates)
	}
}

// PostgreSQL restarts under load, in fast and immediate modes.
func TestPostgresRestart(t *testing.T) {
	for _, mode := range []localdev.Mode{localdev.Fast, localdev.Immediate} {
		t.Run(mode.String(), func(t *testing.T) {
			t.Parallel()
			s := harness.Fresh(t)
			f := fixture.New(t, fixture.On(s))
			r := f.Relay(t).Ready(t)
			load := f.StartLoad(t, oracle.Load{Rows: 3})

			for range 2 {
				f.More(t, 300)
				if err := s.Control().Stop(fixture.Within(t, fixture.Limit), mode); err != nil {
					t.Fatal(err)
				}
				if err := s.Control().Start(t.Context()); err != nil {
					t.Fatal(err)
				}
			}

			f.More(t, 300)
			committed := load.Stop()
			f.Settled(t)
			r.Stop(t)
			if v := f.Verify(t, committed); v.Duplicates > 0 {
				t.Errorf("%d events were published twice by one process", v.Duplicates)
			}
		})
	}
}
