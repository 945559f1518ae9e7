package simulation

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// firstExit matches the simulator's own record of what Relay.Run returned in the first process.
var firstExit = regexp.MustCompile(`(?m)^\[1\] t=\S+ ended: (.*)$`)

// mustExit runs a plan, and fails unless the first process exits with an error exactly if fails is set.
func mustExit(t *testing.T, p Plan, fails bool) Result {
	t.Helper()
	r := mustPass(t, p)
	if exit := firstExit.FindStringSubmatch(r.Log); exit == nil || (exit[1] != "<nil>") != fails {
		t.Fatalf("exit %q, want an error: %v\n%s\n%s", exit, fails, r.Plan, r.Log)
	}
	return r
}

// eachHost runs a test for each way of reading the table, with a connection of its own and in a pool.
func eachHost(t *testing.T, test func(*testing.T, Setup)) {
	eachPool(t, test)
	keep := withStateTable(relay.WAL)
	keep.After = checkpoint.Keep
	for name, setup := range map[string]Setup{"polling": withStateTable(relay.Polling), "wal": withStateTable(relay.WAL), "keep": keep} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, setup)
		})
	}
}

// On a distant database, the start of a pooled table outlasts the timeout. It must not begin to publish afterwards.
func TestStopWhileStartingIsClean(t *testing.T) {
	const ms = time.Millisecond
	eachHost(t, func(t *testing.T, setup Setup) {
		setup.Delay = 20 * ms
		for _, timeout := range []string{"0s", "100ms"} {
			for _, at := range []time.Duration{50 * ms, 300 * ms, 500 * ms} {
				t.Run(fmt.Sprintf("%s at %v", timeout, at), func(t *testing.T) {
					r := mustExit(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": timeout}, Steps: []Step{
						{At: 10 * ms, Do: Write{Seed: 1, Rows: 20, Keys: 3}},
						{At: at, Do: Term{Relay: 0, Timeout: time.Minute, Down: time.Second}},
					}}, false)
					if r.Duplicates > 0 {
						t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
					}
				})
			}
		}
	})
}

func TestStopWithoutTimeoutIsCleanOnceAllIsConfirmed(t *testing.T) {
	const s = time.Second
	eachHost(t, func(t *testing.T, setup Setup) {
		r := mustExit(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "0s"}, Steps: []Step{
			{At: 2 * s, Do: Write{Seed: 1, Rows: 20, Keys: 3}},
			{At: 10 * s, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
		}}, false)
		if r.Duplicates > 0 {
			t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
		}
	})
}

func TestStopWithEventsInFlightFails(t *testing.T) {
	const s = time.Second
	eachHost(t, func(t *testing.T, setup Setup) {
		mustExit(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "1s"}, Steps: []Step{
			{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
			{At: 5 * s, Do: IsolateLeader{Broker: -1, For: 15 * s}},
			{At: 6 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
			{At: 8 * s, Do: inFlight{}},
			{At: 8 * s, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
		}}, true)
	})
}

// The relay checks the slot every 5 seconds, so the disk guard is due while the shutdown waits for the commit to become visible.
func TestDiskGuardDoesNotInterruptAStop(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.After = checkpoint.Delete
	r := mustExit(t, Plan{Setup: setup, Steps: []Step{
		{At: 3 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, How: Hidden, Late: 4 * s}},
		{At: 4 * s, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
		{At: 4*s + s/10, Do: WALBurst{For: 5 * s}},
	}}, false)
	if r.Duplicates > 0 {
		t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
	}
}

// stopAtLockedRows sends SIGTERM while the relay waits to mark published rows, which stay locked for 5 s, and a second signal later.
func stopAtLockedRows(setup Setup, phase InPhase, second time.Duration) Plan {
	setup.Delay = 5 * time.Millisecond
	return Plan{Setup: setup, Steps: []Step{{At: 0, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 2}}, {At: 0, Do: Chain{
		{On: phase, Do: LockedWrite{Write: lockedKey, For: 5 * time.Second}},
		{On: Acked{Seed: lockedKey.Seed, Row: 29}, After: 100 * time.Millisecond, Do: Term{Relay: 0, Timeout: second, Down: time.Second}},
	}}}}
}

func TestStopWaitsForLockedRowsUntilASecondSignal(t *testing.T) {
	test := func(t *testing.T, setup Setup, phase InPhase) {
		if r := mustExit(t, stopAtLockedRows(setup, phase, time.Minute), false); r.Duplicates > 0 {
			t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
		}
		for _, second := range []time.Duration{200 * time.Millisecond, 2 * time.Second} { // within and after a handover's own wait
			mustExit(t, stopAtLockedRows(setup, phase, second), true)
		}
	}

	for phase, mode := range map[InPhase]relay.Mode{"polling": relay.Polling, "copying": relay.Auto, "streaming": relay.WAL} {
		t.Run(string(phase), func(t *testing.T) { test(t, withStateTable(mode), phase) })
	}
	eachPool(t, func(t *testing.T, setup Setup) { test(t, setup, "polling") })
}

// The session has failed before the first signal, so only the wait for its records is cut short.
func TestSecondSignalBetweenSessionsFails(t *testing.T) {
	const s = time.Second
	eachHost(t, func(t *testing.T, setup Setup) {
		mustExit(t, Plan{Setup: setup, Steps: []Step{
			{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
			{At: 5 * s, Do: IsolateLeader{Broker: -1, For: 15 * s}},
			{At: 6 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
			{At: 8 * s, Do: inFlight{}},
			{At: 8 * s, Do: Terminate{Replication: setup.Mode != relay.Polling}},
			{At: 10 * s, Do: Term{Relay: 0, Timeout: s, Down: s}},
		}}, true)
	})
}
