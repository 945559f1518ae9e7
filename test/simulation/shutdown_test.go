package simulation

import (
	"testing"
	"time"

	"walrelay/relay"
)

// The creation of a slot waits for a transaction when PostgreSQL falls silent, so the relay cannot cancel it.
func TestRelayStopsInTimeWhileItCreatesASlot(t *testing.T) {
	const s = time.Second
	woken := withStateTable(relay.Polling)
	woken.Pool = WokenPool
	for name, setup := range map[string]Setup{"temporary": woken, "wal": withStateTable(relay.WAL), "auto": withStateTable(relay.Auto)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, timeout := range []string{"1s", "10s"} {
				mustPass(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": timeout}, Steps: []Step{
					{s, Kill{0, 2 * s}},
					{2 * s, DropSlot{}},
					{2 * s, LongTransaction{20 * s}},
					{5 * s, StallPostgres{0, 25 * s}},
					{7 * s, Term{0, time.Minute, s}},
				}})
			}
		})
	}
}
