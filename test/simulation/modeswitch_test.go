package simulation

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"walrelay/relay"
	"walrelay/replication"
)

// Each fault is injected at many instants of the switch from polling to streaming, under load and
// with a slow Kafka.
func TestFaultDuringModeSwitch(t *testing.T) {
	const (
		load  = 10 * time.Millisecond
		first = 4 * time.Second // topic metadata is cached and slot creation begins
		last  = 9 * time.Second
	)

	step := 290 * time.Millisecond
	for _, c := range []struct {
		name    string
		do      Action
		repeats bool // the fault may cause duplicates in at-least-once
	}{
		{"nothing", nil, false},
		{"the slot is lost", LoseSlot{}, false},
		{"the slot is dropped", DropSlot{}, false},
		{"rows are locked", LockRows{Rows: 5, For: time.Second}, false},
		{"kill -9", Kill{Relay: 0, Down: 100 * time.Millisecond}, true},
		{"SIGTERM", Term{Relay: 0, Timeout: time.Minute, Down: 100 * time.Millisecond}, false},
		{"the SQL connections end", Terminate{Replication: false}, true},
		{"a broker rejects a batch for one of its events", Write{Seed: 1 << 40, Rows: 3, Keys: 3, Poison: Refused}, true},
		{"PostgreSQL crashes", Crash{Down: 100 * time.Millisecond}, true},
	} {
		for _, exact := range []bool{false, true} {
			name := c.name
			slow := 100 * time.Millisecond
			if exact { // a Kafka transaction needs several round trips
				name = name + ", exactly once"
				slow = 15 * time.Millisecond
			}

			t.Run(name, func(t *testing.T) {
				t.Parallel()
				moves := 0
				repeated := 0
				for at := first; at < last-time.Second; at += step {
					p := Plan{Seed: uint64(at), Setup: withStateTable(relay.Auto)}
					p.Setup.Exact = exact
					p.Setup.Delay = 7 * time.Millisecond
					p.Setup.Brokers = 2 // with several brokers, topics are created in advance
					p.Steps = append(p.Steps, Step{At: 0, Do: SlowKafka{Delay: slow, For: last}})
					for i := time.Duration(0); i < last; i += load {
						p.Steps = append(p.Steps, Step{At: i, Do: Write{Seed: 1 + uint64(i), Rows: 1, Keys: 3}})
						if c.do != nil && i <= at && at < i+load {
							p.Steps = append(p.Steps, Step{At: at, Do: c.do})
						}
					}

					r := run(t, p)
					if len(r.Violations) > 0 || r.Duplicates > 0 && (exact || !c.repeats) {
						t.Fatalf("at %v: %d duplicates; %v\n%s", at, r.Duplicates, r.Violations, r.Log)
					}
					moves = moves + r.Moves
					repeated = repeated + r.Duplicates
				}

				t.Logf("%d changes, %d duplicates", moves, repeated)
				if moves < int((last-first)/step) {
					t.Error("too few switches to streaming")
				}
			})
		}
	}
}

// terminateDuringCopy ends the connection that holds the lock once the handover has sent a batch,
// whose acknowledgement then takes longer than the next ping.
type terminateDuringCopy struct{}

func (terminateDuringCopy) String() string {
	return "the replication connection ends during the handover"
}

func (terminateDuringCopy) do(w *world) {
	w.later(0, func() {
		status := w.replicas[0].process().relay.Status
		for end := time.Now().Add(5 * time.Second); status().Phase != string(replication.PhaseCopying) && time.Now().Before(end); {
			time.Sleep(2 * time.Millisecond)
		}
		SlowKafka{Delay: 400 * time.Millisecond, For: 2 * time.Second}.do(w)
		time.Sleep(750 * time.Millisecond)
		Terminate{Replication: true}.do(w)
	})
}

func TestLockLostDuringHandoverCopy(t *testing.T) {
	p := Plan{Setup: withStateTable(relay.Auto), Steps: []Step{{At: time.Second, Do: terminateDuringCopy{}}}}
	p.Setup.Delay = 7 * time.Millisecond
	for at := time.Duration(0); at < 6*time.Second; at += 10 * time.Millisecond {
		p.Steps = append(p.Steps, Step{At: at, Do: Write{Seed: 1 + uint64(at), Rows: 1, Keys: 3}})
	}

	slices.SortStableFunc(p.Steps, func(a, b Step) int { return cmp.Compare(a.At, b.At) })
	r := run(t, p)
	if len(r.Violations) > 0 || r.Duplicates > 0 || !strings.Contains(r.Log, "ping PostgreSQL") {
		t.Errorf("got %d duplicates and %v, want none after a failed ping\n%s", r.Duplicates, r.Violations, r.Log)
	}
}

func TestLostSlotNeedsNoOperator(t *testing.T) {
	r := mustPass(t, Plan{
		Setup: withStateTable(relay.Auto),
		Steps: steps(load(time.Second, 20*time.Second, time.Second), []Step{{At: 5 * time.Second, Do: LoseSlot{}}}),
	})
	if !strings.Contains(r.Log, "cause=slot_lost") || strings.Contains(r.Log, "start walrelay again") {
		t.Errorf("want a fallback without advice to restart:\n%s", r.Log)
	}
}

// A stalled connection attempt does not delay shutdown.
func TestStopsWhileItConnects(t *testing.T) {
	for name, setup := range map[string]Setup{"with a slot": withStateTable(relay.WAL), "without one": withStateTable(relay.Auto)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			setup.Delay = 30 * time.Millisecond
			for at := time.Duration(0); at < 7*time.Second; at += 50 * time.Millisecond {
				r := run(t, Plan{Setup: setup, Steps: []Step{
					{At: 500 * time.Millisecond, Do: Terminate{Replication: true}},
					{At: 500*time.Millisecond + at, Do: StallPostgres{Relay: 0, For: time.Minute}},
					{At: 8 * time.Second, Do: Term{Relay: 0, Timeout: time.Minute, Down: time.Second}},
				}})
				if len(r.Violations) > 0 {
					t.Errorf("stalled after %v: %v\n%s", at, r.Violations, r.Log)
				}
			}
		})
	}
}

// The handover waits for the transactions that the slot may lack. If the slot is replaced during that wait, the
// new one can lack a later transaction, which is still invisible when the wait ends.
func TestSlotReplacedWhileWaitingForWriters(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.Sweep = 0
	setup.Retry = s
	mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: 5 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, Only: 1, How: Hidden, Late: 10 * s}},
		{At: 6 * s, Do: ReplaceSlot{Name: "other"}}, // restarts the relay, which polls
		{At: 12 * s, Do: Write{Seed: 2, Rows: 1, Keys: 1, Only: 1, How: Hidden, Late: 10 * s}},
		{At: 13 * s, Do: ReplaceSlot{}},
	}})
}
