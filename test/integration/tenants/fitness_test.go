package tenants

import (
	"net/http"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// A rolling update stops the old replica as soon as the new one is ready.
func TestReplicaWithoutPrivilegesIsNotReady(t *testing.T) {
	t.Parallel()
	a := fixture.New(t)
	b := fixture.New(t)
	role := b.UseRelayRole(t)
	old := fixture.Command(t, environ(a, b), "run").Ready(t)
	b.Setenv("RELAY_AFTER_PUBLISH", "delete")
	updated := fixture.Command(t, environ(a, b), "run")
	awaitLog(t, updated, "this standby cannot take over")
	awaitHTTP(t, updated, "/readyz?pipeline=a", http.StatusOK)
	awaitHTTP(t, updated, "/readyz/replica", http.StatusServiceUnavailable)
	fixture.Contains(t, updated.Log(), "DELETE")

	b.DB.Exec(t, "GRANT DELETE ON outbox TO "+role)
	awaitHTTP(t, updated, "/readyz/replica", http.StatusOK)
	old.Stop(t)
	publish(t, a, b)
	updated.Stop(t)
}

func TestStandbyVerifiesWhatItsSessionWillNeed(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ mode, delivery, revoke, want string }{
		"replication": {"wal", "at-least-once", "ALTER ROLE {role} NOREPLICATION", "REPLICATION"},
		"state":       {"polling", "exactly-once", "REVOKE ALL ON walrelay_state FROM {role}", "lacks privileges on the state table"},
		"trigger": {"polling", "at-least-once", `CREATE TABLE history (id bigint);
			CREATE FUNCTION keep_history() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO history VALUES (NEW.id); RETURN NEW; END';
			CREATE TRIGGER keep_history AFTER UPDATE ON outbox FOR EACH ROW EXECUTE FUNCTION keep_history()`, "permission denied for table history"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := fixture.New(t, fixture.Set("RELAY_MODE", c.mode), fixture.Set("RELAY_DELIVERY", c.delivery))
			f.Relay(t).Ready(t)
			publish(t, f)
			f.DB.Exec(t, strings.ReplaceAll(c.revoke, "{role}", f.UseRelayRole(t)))
			standby := f.Relay(t)
			standby.Await(t, "this standby cannot take over")
			if err := standby.Relay.Ready(); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("readiness: %v, want an error with %q", err, c.want)
			}
		})
	}
}

func TestStandbyThatWouldIgnoreDeadLettersIsNotReady(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	f.Relay(t).Ready(t)
	poison := fixture.Order("1")
	poison.Topic = "not a topic"
	fixture.Commit(t, f.Writer(t), poison)
	f.Settled(t)

	f.Setenv("RELAY_ON_POISON", "halt")
	standby := f.Relay(t)
	standby.Await(t, "this standby cannot take over")
	if err := standby.Relay.Ready(); err == nil || !strings.Contains(err.Error(), "dead letter") {
		t.Errorf("readiness: %v", err)
	}
}

// The replica's open connections stay up, including the one that holds its assignments.
func TestReplicaThatCannotConnectGivesUpItsWork(t *testing.T) {
	t.Parallel()
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"), fixture.Set("RELAY_SHARDS", "2"), fixture.Superuser())
	healthy := f.Binary(t)
	role := f.UseRelayRole(t)
	lockedOut := f.Binary(t)
	awaitShares(t, 1, healthy, lockedOut)

	publish(t, f)
	f.DB.Exec(t, "ALTER ROLE "+role+" NOLOGIN")
	fixture.Await(t, "the healthy replica runs both shards", func() bool {
		f.DB.Exec(t, "SELECT pg_terminate_backend(pid) FROM pg_locks JOIN pg_stat_activity USING (pid) "+
			"WHERE usename = '"+role+"' AND locktype = 'advisory' AND classid::bigint >> 16 = x'7772'::int") // its session
		return len(activeRelay.FindAllString(healthy.Metrics(t), -1)) == 2
	})

	publish(t, f)
	awaitLog(t, lockedOut, "this standby cannot take over")
	f.Verify(t, f.Rows(t))
}
