package tenants

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// findingsAbout returns what doctor reports about a setting, with the fixes.
func findingsAbout(t *testing.T, environ []string, setting string) []fixture.Finding {
	t.Helper()
	return slices.DeleteFunc(fixture.Doctor(t, environ), func(f fixture.Finding) bool { return !strings.Contains(f.Text, setting) })
}

func TestUnknownColumnIsLoggedOnceForAllTenants(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 3)
	ts.env = append(ts.env, "OUTBOX_COLUMN_PARTITION_KEY=paylod.customer")
	p := ts.start(t)
	for _, schema := range ts.schemas {
		ts.DB.Exec(t, insertInto(schema))
		ts.await(t, "1", "SELECT count(published_at) FROM "+schema+".outbox")
	}
	p.Stop(t)

	if n := strings.Count(p.Log(), "OUTBOX_COLUMN_PARTITION_KEY=payload.customer"); n != 1 {
		t.Errorf("the log suggests the column %d times, want once:\n%s", n, p.Log())
	}
}

func TestRenamedOptionalColumnIsReported(t *testing.T) {
	t.Parallel()
	const setting = "OUTBOX_COLUMN_PARTITION_KEY"
	f := fixture.New(t, fixture.Set("RELAY_MODE", "polling"))
	f.DB.Exec(t, "ALTER TABLE outbox ADD buyer text")
	f.Setenv(setting, "buyer")
	r := f.Relay(t).Ready(t)
	publish(t, f)
	if strings.Contains(r.Log(), setting) {
		t.Fatalf("the relay warns of a column that exists:\n%s", r.Log())
	}

	f.DB.Exec(t, "ALTER TABLE outbox RENAME buyer TO buyer_id")
	publish(t, f)
	r.Await(t, setting+"=buyer_id")
	f.Relay(t).Await(t, setting+"=buyer_id") // a standby

	found := findingsAbout(t, f.Environ(), setting)
	if len(found) != 1 || found[0].Status != "warn" {
		t.Fatalf("doctor reports %+v, want one warning", found)
	}
	fixture.Contains(t, fmt.Sprint(found), `"buyer"`, setting+"=buyer_id")
}

func TestStandbyOfAnotherServiceWaits(t *testing.T) {
	t.Parallel()
	const setting = "ROUTER_SERVICE"
	f := fixture.New(t)
	first := f.Relay(t).Ready(t)
	publish(t, f)
	replica := f.Relay(t).Ready(t)

	f.Setenv(setting, f.Service+".billing")
	standby := f.Relay(t)
	found := findingsAbout(t, f.Environ(), setting)
	if len(found) != 1 || found[0].Status != "fail" {
		t.Fatalf("doctor reports %+v, want one failure", found)
	}
	fixture.Contains(t, fmt.Sprint(found[0]), setting+" is "+f.Service+".billing instead of "+f.Service, "give each service its own OUTBOX_TABLE")

	standby.Await(t, "this relay waits")
	if s := standby.Status(); s.Ready || s.Phase != "waiting" || !strings.Contains(s.ToDo[0].Command, "walrelay accept") {
		t.Errorf("the standby has the status %+v", s)
	}
	fixture.Contains(t, f.Walrelay(t, 1, "accept", "--yes"), "is the leader")
	if strings.Contains(replica.Log(), setting) {
		t.Errorf("a replica of the same service warns:\n%s", replica.Log())
	}

	replica.Stop(t)
	first.Stop(t)
	f.AcceptBesideAStandby(t)
	publish(t, f)
	standby.Stop(t)

	f.Setenv(setting, f.Service)
	awaitSQL(t, f, "0", "SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database WHERE datname = current_database() AND locktype = 'advisory'")
	if found := findingsAbout(t, f.Environ(), setting); len(found) != 1 || found[0].Status != "fail" {
		t.Errorf("going back needs the command too, but without a leader, doctor reports %+v", found)
	}
}
