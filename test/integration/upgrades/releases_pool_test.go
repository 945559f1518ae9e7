package upgrades

import (
	"fmt"
	"testing"

	"walrelay/test/integration/fixture"
)

// Replicas of both releases replace each other while more tenants than the pool has workers are written to.
func TestPooledTenantsUnderLoad(t *testing.T) { testPooledTenants(t, latestRelease) }

func testPooledTenants(t *testing.T, released program) {
	t.Parallel()
	const tenants = 6
	f := fixture.New(t, fixture.Bare())
	for name, value := range map[string]string{
		"REPLICATION_SLOT": "", "REPLICATION_PUBLICATION": "", "RELAY_MODE": "auto", "REPLICATION_SLOT_BUDGET": "0", "OUTBOX_TABLES": "t_*.outbox",
		"POLLING_INTERVAL": "50ms",
	} {
		f.Setenv(name, value)
	}

	for i := range tenants {
		f.DB.Exec(t, fmt.Sprint("CREATE SCHEMA t_", i))
	}

	current.path(t) // build before the load starts
	released.command(t, f, "migrate", "up")
	leader := fixture.Program(t, released.path(t), f.Environ(), "run").Ready(t)
	stop := startWriter(t, f.DB.Connect(t), func(n int) (sql, key string) {
		return insertSQL(fmt.Sprintf("t_%d.outbox", n%tenants)), fmt.Sprint(n % (2 * tenants))
	})

	caughtUp := func() {
		for i := range tenants {
			table := fmt.Sprintf("t_%d.outbox", i)
			last := f.DB.Text(t, "SELECT coalesce(max(id), 0) FROM "+table)
			f.DB.Eventually(fixture.Within(t, fixture.Limit), t, "t", "SELECT count(published_at) > 0 FROM "+table+" WHERE id > "+last)
		}
	}

	caughtUp()
	for i, next := range []program{current, released, current} {
		replica := fixture.Program(t, next.path(t), f.Environ(), "run").Ready(t)
		stopUnwarned(t, leader)
		leader = replica
		if i == 0 {
			current.command(t, f, "migrate", "up")
		}
		caughtUp()
	}

	committed := stop()
	f.Events(t, len(committed))
	stopUnwarned(t, leader)
	if v := f.Verify(t, committed); len(v.Repeated) > 0 {
		t.Errorf("%d of %d events were published twice", len(v.Repeated), len(committed))
	}
	if n := f.DB.Text(t, "SELECT count(*) FROM pg_replication_slots WHERE database = current_database() AND NOT temporary"); n != "0" {
		t.Errorf("%s tenants have a slot instead of being pooled", n)
	}
}
