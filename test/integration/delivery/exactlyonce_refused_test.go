package delivery

import (
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// If the broker's transaction.max.timeout.ms is too low, the relay exits and reports it.
func TestShortTransactionsOnly(t *testing.T) {
	t.Parallel()
	f := newFixture(t, "wal", fixture.To(harness.OwnKafka(t, harness.BrokerSetting("transaction.max.timeout.ms", "5000"))))
	b := f.Binary(t)
	if code := b.Code(t); code != 1 {
		t.Errorf("exit code %d", code)
	}

	for _, text := range []string{"transaction.max.timeout.ms", "RELAY_DELIVERY=at-least-once"} {
		if !strings.Contains(b.Log(), text) {
			t.Errorf("the log does not contain %q", text)
		}
	}
}
