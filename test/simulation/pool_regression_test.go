package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/relay"
)

func TestPooledTableCopiesEveryDeadLetter(t *testing.T) {
	const s = time.Second
	poison := Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}
	eachPool(t, func(t *testing.T, setup Setup) {
		setup.DeadLetters = true
		setup.Copies = true
		// The operator discards the dead letter while no relay runs.
		mustPass(t, Plan{Setup: setup, Steps: []Step{
			{At: s, Do: poison},
			{At: 3 * s, Do: Kill{Relay: 0, Down: 2 * reviewInterval}},
			{At: 3*s + 2*reviewInterval, Do: Housekeeping{}},
		}})
	})
}

// otherCopies stands for another table whose copy to the dead-letter topic never ends.
type otherCopies struct{}

func (otherCopies) String() string { return "another table of the pool copies dead letters" }

func (otherCopies) do(w *world) { w.replicas[0].process().pool.Copying <- struct{}{} }

func TestPooledTableStopsWhileAnotherCopies(t *testing.T) {
	const s = time.Second
	eachPool(t, func(t *testing.T, setup Setup) {
		setup.DeadLetters = true
		setup.Copies = true
		mustPass(t, Plan{Setup: setup, Steps: []Step{
			{At: s, Do: otherCopies{}},
			{At: s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Poison: Unroutable}},
			{At: 12 * s, Do: Term{Relay: 0, Timeout: time.Minute, Down: 5 * s}},
			{At: 12*s + closeTime, Do: exited{}},
		}})
	})
}

// The connection stalls during the release of the lock, or during the worker's ping after 5 s.
func TestPooledTableStopsInTimeOnHalfOpenConnection(t *testing.T) {
	const s = time.Second
	eachPool(t, func(t *testing.T, setup Setup) {
		for _, signal := range []time.Duration{4100 * time.Millisecond, 5100 * time.Millisecond} {
			mustPass(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "1s"}, Steps: []Step{
				{At: 4 * s, Do: StallPostgres{Relay: 0, For: 20 * s}},
				{At: signal, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
			}})
		}
	})
}

func TestReplacedSlotIsNotReportedAsBroken(t *testing.T) {
	setup := withStateTable(relay.Polling)
	setup.Pool = WokenPool
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{{At: 25 * time.Second, Do: Unpublish{For: 10 * time.Second}}}})
	if r.Woken != 2 || strings.Contains(r.Log, "read the slot") {
		t.Errorf("%d slots, want 2 without a read error:\n%s", r.Woken, r.Log)
	}
}

// After a rejection, recalling a record wakes every table of the producer. If that ended the wait for
// the topic, the table would read its dead letters without a pause, and virtual time would stop.
func TestPooledRetryWaitsForItsTopic(t *testing.T) {
	const s = time.Second
	eachPool(t, func(t *testing.T, setup Setup) {
		setup.DeadLetters = true
		setup.Delay = 0
		write := Write{Seed: 1, Rows: 8, Keys: 1, Only: 1, Poison: Refused}
		rows, _ := write.rows(setup)
		topic, _ := routed(rows[0])
		r := mustPass(t, Plan{Setup: setup, Steps: []Step{
			{At: s, Do: write},
			{At: 2 * s, Do: CloseTopic{Topic: topic, Exists: true, For: 20 * s}},
		}})
		if _, after, _ := strings.Cut(r.Log, "topic can be written to again"); !strings.Contains(after, "published dead letters") {
			t.Errorf("no dead letter has waited for the topic:\n%s", r.Log)
		}
	})
}
