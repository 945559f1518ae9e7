package simulation

import (
	"testing"
	"time"
)

func TestPooledTableCopiesEveryDeadLetter(t *testing.T) {
	const s = time.Second
	poison := Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}
	eachPool(t, func(t *testing.T, setup Setup) {
		setup.DeadLetters, setup.Copies = true, true
		// The operator discards the dead letter while no relay runs.
		mustPass(t, Plan{Setup: setup, Steps: []Step{{s, poison}, {3 * s, Kill{0, 2 * reviewInterval}}, {3*s + 2*reviewInterval, Housekeeping{}}}})
	})
}
