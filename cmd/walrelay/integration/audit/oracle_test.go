package audit

import (
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// After repeated crashes under load, the audit agrees with the oracle, which knows what was
// written.
func TestAgreesWithTheOracle(t *testing.T) {
	t.Parallel()
	f := fixture.New(t)
	load := f.StartLoad(t, oracle.Load{Rows: 5})

	for range 3 {
		r := f.Binary(t).Ready(t)
		f.More(t, 200)
		r.Kill(t)
	}

	committed := load.Stop()
	r := f.Relay(t).Ready(t)
	f.Settled(t)
	r.Stop(t)
	v := f.Verify(t, committed)
	a := auditLastHour(t, f)
	if int(a.Found) != len(committed) || int(a.Repeats) != v.Duplicates || int(a.OutOfOrder) != len(v.Swapped) || a.Unpublished != 0 {
		t.Errorf("%d events were written and %d were duplicated; the audit has found %d, and %d duplicates", len(committed), v.Duplicates, a.Found, a.Repeats)
	}
	t.Logf("%d events, %d duplicates", a.Found, a.Repeats)
}
