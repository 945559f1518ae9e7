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
					{At: s, Do: Kill{Relay: 0, Down: 2 * s}},
					{At: 2 * s, Do: DropSlot{}},
					{At: 2 * s, Do: LongTransaction{For: 20 * s}},
					{At: 5 * s, Do: StallPostgres{Relay: 0, For: 25 * s}},
					{At: 7 * s, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
				}})
			}
		})
	}
}

// The reconciliation scan finds a row while a stopping relay waits for locked rows. That must not cut the shutdown short.
func TestScanDoesNotEndAShutdown(t *testing.T) {
	const s = time.Second
	setup := defaults()
	setup.Slot = true
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{At: 2 * s, Do: Unmark{Rows: 1}},
		{At: 120*s + s/4, Do: LockedWrite{Write: Write{Seed: 2, Rows: 5, Keys: 1, Only: 2}, For: 4 * s}}, // just after the second pass of the scan
		{At: 120*s + s/2, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
	}})
	if r.Duplicates != 1 {
		t.Errorf("%d duplicates, want only that of the row which was reset\n%s", r.Duplicates, r.Log)
	}
}
