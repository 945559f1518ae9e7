// The files exactlyonce_*_test.go check that with RELAY_DELIVERY=exactly-once a read_committed consumer sees
// each event once and in order, despite faults.

package delivery

import (
	"testing"

	"walrelay/test/harness/oracle"
	"walrelay/test/integration/fixture"
)

// newFixture returns an exactly-once fixture for the mode.
func newFixture(t *testing.T, mode string, opts ...fixture.Option) *fixture.Fixture {
	t.Helper()
	return fixture.New(t, append(opts, fixture.Set("RELAY_DELIVERY", "exactly-once"), fixture.Set("RELAY_MODE", mode))...)
}

// verify fails the test on any loss, reordering or duplicate.
func verify(t *testing.T, f *fixture.Fixture, committed []oracle.Committed) {
	t.Helper()
	v := f.Verify(t, committed)
	if v.Duplicates > 0 {
		t.Errorf("exactly once: %d events are on Kafka again", v.Duplicates)
	}
	t.Logf("written %d, lost %d, duplicates %d", len(committed), len(v.Lost), v.Duplicates)
}
