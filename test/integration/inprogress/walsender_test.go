package inprogress

import (
	"fmt"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// blockWalsender makes the walsender wait for a lock until the test ends, and returns its PID. Like one
// that works through a large transaction, it then does not notice a disconnect.
func (s *service) blockWalsender() string {
	t := s.t
	t.Helper()
	s.DB.Exec(t, "CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE moods (m mood); ALTER PUBLICATION "+s.DB.Name+" ADD TABLE moods")
	writer := s.DB.Connect(t)
	if _, err := writer.Exec(t.Context(), "BEGIN; INSERT INTO moods VALUES ('calm')"); err != nil {
		t.Fatal(err)
	}
	s.exec("BEGIN; LOCK pg_enum")
	if _, err := writer.Exec(t.Context(), "COMMIT"); err != nil {
		t.Fatal(err)
	}
	const blocked = " FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'walsender' AND wait_event_type = 'Lock'"
	s.DB.Eventually(fixture.Within(t, fixture.Limit), t, "1", "SELECT count(*)"+blocked)
	return s.DB.Text(t, "SELECT pid"+blocked)
}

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
					group, login := s.UseRelayRole(t), s.DB.Name+"_login"
					s.DB.Exec(t, fmt.Sprintf("CREATE ROLE %[1]s LOGIN REPLICATION IN ROLE %[2]s; ALTER ROLE %[1]s SET role %[2]s", login, group))
					s.DB.Exec(t, harness.RequirePasswordSQL(login))
					s.Setenv("DATABASE_URL", harness.SecureURL(s.DB.URL(), login))
				}
				r := s.Relay(t).Ready(t)
				s.overtake(1)
				s.Settled(t)
				pid := s.blockWalsender()
				if c.fails {
					s.DB.Exec(t, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
						WHERE backend_type = 'client backend' AND usename = (SELECT usename FROM pg_stat_activity WHERE pid = `+pid+")")
				} else {
					r.Stop(t)
				}
				s.DB.Eventually(fixture.Within(t, fixture.Limit), t, "0", "SELECT count(*) FROM pg_stat_activity WHERE pid = "+pid)
				if c.fails {
					s.exec("ROLLBACK")
					s.overtake(2)
					r.Stop(t)
				}
				s.verify()
			})
		}
	})
}
