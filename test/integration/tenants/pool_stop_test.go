package tenants

import (
	"strings"
	"testing"
	"time"

	"walrelay/test/integration/fixture"
)

// Stopping a table whose session is still opening must not break the connection that it shares.
func TestStopDuringStartupSucceeds(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 4*workers, "RELAY_MODE=polling")
	for polling := 1; polling <= workers; polling++ {
		p := fixture.Command(t, ts.env, "run")
		for ctx := fixture.Within(t, fixture.Limit); strings.Count(p.Log(), `"msg":"polling"`) < polling; time.Sleep(time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatalf("fewer than %d tables are polled", polling)
			}
		}

		p.Stop(t)
		if strings.Contains(p.Log(), "connection was lost") {
			t.Fatal("the shutdown broke a worker's connection")
		}
	}
}

// The table's relay usually fails before the next scan has noticed the drop.
func TestStopRightAfterADropSucceeds(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 2, "RELAY_MODE=polling", "POLLING_INTERVAL=10ms")
	p := ts.start(t)
	ts.busiestWorker(t)
	oid := ts.DB.Text(t, "SELECT 't_01.outbox'::regclass::oid")
	ts.app.exec(t, "DROP TABLE t_01.outbox")
	ts.await(t, "0", "SELECT count(*) FROM pg_locks l WHERE "+isOutboxLock+" AND "+lockedTable+" = "+oid)
	ts.publish(t, "t_02")
	p.Stop(t)
}
