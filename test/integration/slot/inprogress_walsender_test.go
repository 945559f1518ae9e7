package slot

import (
	"fmt"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// However a session ends, its walsender must not keep the slot and the advisory lock. The walsender
// belongs to the login role, which the current role may not signal after SET role.
func TestEndedSessionReleasesABusyWalsender(t *testing.T) {
	eachVersion(t, func(t *testing.T, server *harness.Server) {
		for _, c := range []struct {
			name           string
			fails, setRole bool
		}{
			{name: "stop"},
			{name: "stop with SET role", setRole: true},
			{name: "error", fails: true},
			{name: "error with SET role", fails: true, setRole: true},
		} {
			t.Run(c.name, func(t *testing.T) {
				s := newService(t, server)
				if c.setRole {
					group := s.UseRelayRole(t)
					login := s.DB.Name + "_login"
					s.DB.Exec(t, fmt.Sprintf("CREATE ROLE %[1]s LOGIN REPLICATION IN ROLE %[2]s; ALTER ROLE %[1]s SET role %[2]s", login, group))
					s.DB.Exec(t, harness.RequirePasswordSQL(login))
					s.Setenv("DATABASE_URL", harness.SecureURL(s.DB.URL(), login))
				}

				r := s.Relay(t).Ready(t)
				s.overtake(1)
				s.Settled(t)

				resume := s.DB.StallWalsenders(t) // like a large transaction, it keeps the walsender from noticing a disconnect
				pid := s.DB.Text(t, "SELECT active_pid FROM pg_replication_slots WHERE database = current_database()")
				if c.fails {
					s.DB.Exec(t, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
						WHERE backend_type = 'client backend' AND usename = (SELECT usename FROM pg_stat_activity WHERE pid = `+pid+")")
				} else {
					r.Stop(t)
				}
				s.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_stat_activity WHERE pid = "+pid)
				if c.fails {
					resume()
					s.overtake(2)
					r.Stop(t)
				}
				s.verify()
			})
		}
	})
}
