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

// The reconciliation scan finds a row while a stopping relay waits for locked rows. That must not cut the shutdown short.
func TestScanDoesNotEndAShutdown(t *testing.T) {
	const s = time.Second
	setup := defaults()
	setup.Slot = true
	r := mustPass(t, Plan{Setup: setup, Expect: []Exception{Forgotten}, Steps: []Step{
		{s, Write{Seed: 1, Rows: 1, Keys: 1, Only: 1}},
		{2 * s, Unmark{1}},
		{120*s + s/4, LockedWrite{Write{Seed: 2, Rows: 5, Keys: 1, Only: 2}, 4 * s}}, // just after the second pass of the scan
		{120*s + s/2, Term{0, time.Minute, s}},
	}})
	if r.Duplicates != 1 {
		t.Errorf("%d duplicates, want only that of the row which was reset\n%s", r.Duplicates, r.Log)
	}
}
