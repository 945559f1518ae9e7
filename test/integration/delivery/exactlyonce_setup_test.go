// The files exactlyonce_*_test.go check that with RELAY_DELIVERY=exactly-once a read_committed consumer sees
// each event once and in order, despite faults.

package delivery

import (
	"slices"
	"testing"

	"walrelay/test/harness"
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
		logCopies(t, f, v.Repeated)
	}
	t.Logf("written %d, lost %d, duplicates %d", len(committed), len(v.Lost), v.Duplicates)
}

// logCopies shows whether the relay has sent an event twice, and in which transactions, or the consumer has read one record twice.
// If two epochs have adjacent offsets, Kafka has omitted a marker (KAFKA-20734).
func logCopies(t *testing.T, f *fixture.Fixture, repeated []oracle.Consumed) {
	t.Helper()
	repeated = repeated[:min(len(repeated), 20)]
	for _, r := range f.Consumer(t).Records() {
		id, _ := harness.EventIDOf(r)
		if slices.ContainsFunc(repeated, func(c oracle.Consumed) bool { return c.EventID == id }) {
			t.Logf("%s is at %d/%d, from producer %d with epoch %d, at %s", id, r.Partition, r.Offset, r.ProducerID, r.ProducerEpoch, r.Timestamp.UTC())
		}
	}
}
