package tenants

import (
	"strings"
	"testing"

	"walrelay/test/integration/fixture"
)

// awaitShares waits until each table is polled by one replica and on standby in the others, and each
// replica polls some.
func (ts *pooledTenants) awaitShares(t *testing.T, replicas ...*fixture.Binary) {
	t.Helper()
	fixture.Await(t, "the replicas share the tables", func() bool {
		leaders := map[string]int{}
		standbys := map[string]int{}
		for _, p := range replicas {
			leads := false
			for schema, s := range statuses(t, p) {
				switch {
				case s.Phase == "standby":
					standbys[schema]++
				case s.Ready:
					leaders[schema]++
					leads = true
				}
			}
			if !leads {
				return false
			}
		}

		for _, schema := range ts.schemas {
			if leaders[schema] != 1 || standbys[schema] != len(replicas)-1 {
				return false
			}
		}
		return true
	})
}

// With 20 tables, a hash leaves a replica without any in two of a million runs.
func TestReplicasShareTablesAndTakeOver(t *testing.T) {
	t.Parallel()
	ts := newPooledTenants(t, 20, "POLLING_INTERVAL=1m")
	first := ts.startAwake(t)
	ts.awaitShares(t, first)

	stop := ts.startLoad(t)
	second := ts.startAwake(t)
	ts.awaitShares(t, first, second)

	ts.publishRounds(t, wakeRounds, ts.schemas...)
	ts.await(t, "wake wake", slotKinds)
	expectNoAlarm(t, first)
	expectNoAlarm(t, second)
	for _, line := range logged(first, func(l logLine) bool { return l.Level == "WARN" && strings.Contains(l.text, "walrelay_wake_") }) {
		t.Errorf("the relay warned about a replica's slot: %s", line)
	}

	first.Stop(t)
	ts.awaitShares(t, second)
	stop()
	ts.verifyOnce(t) // neither handover was a crash

	stop = ts.startLoad(t)
	third := ts.startAwake(t)
	ts.awaitShares(t, second, third)

	second.Kill(t)
	ts.awaitShares(t, third)
	ts.publishRounds(t, wakeRounds, ts.schemas...)
	stop()
	ts.verify(t)
	ts.await(t, "wake", slotKinds)
	expectNoAlarm(t, third)
}
