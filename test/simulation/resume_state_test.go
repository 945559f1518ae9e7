package simulation

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"walrelay/checkpoint"
	"walrelay/polling"
	"walrelay/relay"
	"walrelay/test/pgfake"
	"walrelay/test/pgfake/memnet"
)

// The relay's resume state must stay correct across crashes, restores and changes of leader.
func TestResumeState(t *testing.T) {
	const ms = time.Millisecond
	warm := Step{At: time.Second, Do: Write{Seed: 1, Rows: 50, Keys: 5}}
	all := slices.Concat(streams(), exactly(streams()))
	forgotten := []Exception{Forgotten}

	var rejected []Step
	for key := 1; key < 10; key++ {
		at := time.Duration(4+key) * time.Second
		seed := uint64(2 * key)
		rejected = append(rejected, Step{At: at, Do: Refuse{Err: kerr.InvalidRecord, Seed: seed, Row: 0, Count: 1, For: 2 * time.Second}},
			Step{At: at, Do: Write{Seed: seed, Rows: 1, Keys: 1, Only: key}},
			Step{At: at + 2*ms, Do: Write{Seed: seed + 1, Rows: 1, Keys: 1, Only: key}}) // often produced just as the rejection arrives
	}

	deleting := []Step{warm,
		{At: 4 * time.Second, Do: Write{Seed: 2, Rows: 20, Keys: 5, Delete: true}}, few(4100 * ms),
		{At: 4100 * ms, Do: Erase{Rows: 9}}, {At: 4110 * ms, Do: Write{Seed: 3, Rows: 20, Keys: 5, Delete: true}},
		{At: 4150 * ms, Do: Kill{Relay: 0, Down: time.Second}}, {At: 4200 * ms, Do: Write{Seed: 4, Rows: 20, Keys: 5, Delete: true}},
		few(4200 * ms), {At: 8 * time.Second, Do: Crash{Down: time.Second}}, few(12 * time.Second),
	}

	scenarios := []resumeCase{
		{name: "another relay redelivers the first events of a key and crashes, and the former leader takes over",
			in: paired(havingState(settling(streams()))), steps: []Step{
				{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}},
				{At: time.Second, Do: LockRows{Rows: 1, For: 25 * time.Second}},                        // prevents confirmation of later rows
				{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 500, Size: 12 << 10, Keys: 1, Only: 1}}, // more bytes than a relay may have in flight at once
				{At: 4 * time.Second, Do: Refuse{Err: kerr.NotEnoughReplicas, Seed: 2, Row: 20, For: 9 * time.Second}},
				{At: 4 * time.Second, Do: Unplug{Relay: 0, For: 8 * time.Second}},
				{At: 11 * time.Second, Do: Kill{Relay: 1, Down: 20 * time.Second}},
			}},
		{name: "a broker rejects an event and accepts the next one of its key", in: all, steps: steps([]Step{warm}, rejected)},
		{name: "a broker rejects a row, and the relay crashes before its dead letter is written", in: withDeadLetters(all), steps: []Step{warm,
			{At: 4 * time.Second, Do: LockTable{For: 3 * time.Second}},
			{At: 4010 * ms, Do: Write{Seed: 2, Rows: 5, Keys: 2, Poison: Refused}},
			{At: 4020 * ms, Do: Write{Seed: 3, Rows: 5, Keys: 2}},
			{At: 6 * time.Second, Do: Kill{Relay: 0, Down: time.Second}},
			few(6100 * ms), few(9 * time.Second),
		}},
		{name: "a dead letter cannot be written, and the relay crashes", in: withDeadLetters(havingState(streams())), steps: []Step{
			{At: 500 * ms, Do: LockTable{For: 30 * time.Second}}, {At: time.Second, Do: Write{Seed: 1, Rows: 20, Keys: 5}},
			{At: 1100 * ms, Do: Write{Seed: 2, Rows: 5, Keys: 2, Poison: Unroutable}}, {At: 1200 * ms, Do: Write{Seed: 3, Rows: 20, Keys: 5}},
			{At: 8 * time.Second, Do: Kill{Relay: 0, Down: time.Second}}, {At: 16 * time.Second, Do: Kill{Relay: 0, Down: time.Second}},
		}},
		{name: "PostgreSQL stops before a published row is settled", in: withDeadLetters(all), steps: []Step{
			{At: 200 * ms, Do: LockTable{For: 7 * time.Second}}, {At: 4300 * ms, Do: Write{Seed: 1, Rows: 1, Keys: 1}}, {
				At: 5700 * ms,
				Do: Stop{Timeout: 26 * time.Second, Down: 3 * time.Second},
			},
		}},
		{name: "a relay crashes after settling, the next is idle, and PostgreSQL crashes", in: all, steps: []Step{warm,
			few(4 * time.Second), {At: 4100 * ms, Do: Kill{Relay: 0, Down: time.Second}}, {At: 8 * time.Second, Do: Crash{Down: time.Second}}, few(12 * time.Second),
		}},
		{name: "relay and PostgreSQL crash at the same moment", in: all, steps: steps([]Step{warm, {At: 5003 * ms, Do: Blackout{Relay: 0, Down: time.Second}}},
			load(4*time.Second, 7*time.Second, 50*ms))},
		{name: "a relay is killed, and the next one a moment after its start", in: all, steps: steps([]Step{warm,
			{
				At: 5003 * ms,
				Do: Kill{Relay: 0, Down: time.Second},
			}, {
				At: 6020 * ms,
				Do: Kill{Relay: 0, Down: time.Second},
			}, {At: 7050 * ms, Do: Kill{Relay: 0, Down: time.Second}}}, load(4*time.Second, 8*time.Second, 50*ms))},
		{name: "a commit record begins exactly where the slot has confirmed the WAL", in: all, steps: []Step{warm,
			{At: 2 * time.Second, Do: adjoin{Write: Write{Seed: 2, Rows: 3, Keys: 3}, After: 18 * time.Second}}, few(3 * time.Second),
			{At: 19900 * ms, Do: Kill{Relay: 0, Down: time.Second}}, few(24 * time.Second),
		}},
		{name: "walrelay_state is locked for an hour", in: havingState(all), expect: forgotten, steps: []Step{warm,
			{At: 2 * time.Second, Do: LockState{For: time.Hour}}, few(3 * time.Second), {
				At: 4 * time.Second,
				Do: Kill{Relay: 0, Down: time.Second},
			}, few(4500 * ms), few(9 * time.Second),
			{At: 20 * time.Second, Do: flowing{}}, {
				At: 21 * time.Second,
				Do: Crash{Down: time.Second},
			}, few(30 * time.Minute), {At: 31 * time.Minute, Do: flowing{}}, few(59 * time.Minute),
		}},
		{name: "an unrelated transaction is open for an hour", in: all, steps: []Step{warm,
			{At: 2 * time.Second, Do: LongTransaction{For: time.Hour}}, few(3 * time.Second), {
				At: 4 * time.Second,
				Do: Kill{Relay: 0, Down: time.Second},
			}, few(4500 * ms), few(9 * time.Second),
			{At: 20 * time.Second, Do: flowing{}}, few(30 * time.Minute), {At: 31 * time.Minute, Do: flowing{}}, few(59 * time.Minute),
		}},
		{name: "published rows are locked for a long time, and the relay crashes", in: append(exactly(streams()), exactly(tables())...), steps: []Step{warm,
			{At: 4 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 3}}, {At: 4 * time.Second, Do: LockRows{Rows: 9, For: 40 * time.Second}}, few(5 * time.Second),
			{At: 6 * time.Second, Do: Kill{Relay: 0, Down: time.Second}}, few(6500 * ms), {At: 15 * time.Second, Do: Terminate{Replication: false}},
			few(16 * time.Second), {At: 20 * time.Second, Do: Terminate{Replication: true}}, few(25 * time.Second),
		}},
		{name: "published rows are invisible for a long time, and the relay crashes", in: all, steps: []Step{warm,
			{At: 4 * time.Second, Do: Write{Seed: 2, Rows: 3, Keys: 3, How: Hidden, Late: 40 * time.Second}}, few(5 * time.Second),
			{At: 6 * time.Second, Do: Kill{Relay: 0, Down: time.Second}}, few(6500 * ms), {At: 15 * time.Second, Do: Terminate{Replication: false}},
			few(16 * time.Second), {At: 20 * time.Second, Do: Terminate{Replication: true}}, few(25 * time.Second),
		}},
		{name: "a relay is idle", in: slices.Concat(all, tables()), steps: []Step{
			warm,
			few(2 * time.Second),
			{At: 30 * time.Second, Do: expectIdle{For: 10 * time.Minute}},
		}},
		{name: "sessions keep failing inside a large transaction", in: all, steps: steps([]Step{warm,
			{
				At: 3 * time.Second,
				Do: SlowKafka{Delay: 100 * ms, For: 2 * time.Minute},
			}, {At: 4 * time.Second, Do: Write{Seed: 2, Rows: 10_000, Keys: 50}}, {At: 90 * time.Second, Do: flowing{}}},
			every(5*time.Second, 90*time.Second, 2*time.Second, Terminate{Replication: true}))},
		// seed 710722
		{name: "a relay crashes inside a transaction that is larger than its window, after settling all received rows", in: exactly(streams()), steps: []Step{warm,
			{
				At: 2 * time.Second,
				Do: starve{Events: 17_500, Then: Kill{Relay: 0, Down: time.Second}},
			}, {At: 2 * time.Second, Do: Write{Seed: 2, Rows: 20_000, Keys: 50}},
		}},
		{name: "an application deletes its rows at once", in: withDeadLetters(all), steps: deleting},
		{name: "an application deletes its rows at once", in: slices.Concat(tables(), exactly(tables())), expect: []Exception{Missed}, steps: deleting},
		{name: "transactions are open or invisible while the relay switches from polling to streaming",
			in: slices.Concat(autoSetups(), exactly(autoSetups())), steps: steps([]Step{warm},
				every(0, 8*time.Second, 700*ms, Write{Rows: 3, Keys: 3, How: Hidden}),
				every(350*ms, 8*time.Second, 700*ms, Write{Rows: 3, Keys: 3, How: Slow}), load(0, 8*time.Second, 50*ms))},
		// seed 91266682
		{name: "dead letters are discarded and published, and relay and PostgreSQL crash one after the other", in: withDeadLetters(exactly(streams())), steps: []Step{
			{At: 2000 * ms, Do: Write{Seed: 95700052475906, Rows: 1, Keys: 8, Size: 30, Poison: Unreadable}},
			{At: 4616 * ms, Do: Write{Seed: 95700052475907, Rows: 18, Keys: 6, Size: 59, Poison: Unroutable, Delete: true}},
			{At: 5014 * ms, Do: review{}},
			{At: 5523 * ms, Do: Write{Seed: 95700052475904, Rows: 2, Keys: 12, Size: 10, Poison: Unroutable}},
			{At: 5813 * ms, Do: Kill{Relay: 0, Down: 3 * time.Second}}, {At: 6085 * ms, Do: Crash{Down: 4 * time.Second, Recovery: time.Second}},
		}},
		{name: "a backup is restored while no relay runs, and a standby of it is promoted", in: exactly(streams()), steps: []Step{ // seed 64117
			{At: time.Second, Do: Write{Seed: 1, Rows: 1, Keys: 1}}, {At: 1500 * ms, Do: Kill{Relay: 0, Down: 10 * time.Second}}, {
				At: 5 * time.Second,
				Do: Restore{Age: 4200 * ms, Down: 300 * ms},
			},
			{At: 7 * time.Second, Do: Write{Seed: 2, Rows: 1, Keys: 1}}, {At: 8 * time.Second, Do: Promote{Down: 300 * ms}},
		}},
		{name: "relays are given another publication", in: all,
			steps: steps([]Step{
				warm,
				{At: 5003 * ms, Do: Rename{Publication: "other"}},
				{At: 5003 * ms, Do: Kill{Relay: 0, Down: time.Second}},
			}, load(4*time.Second, 7*time.Second, 50*ms))},
		{name: "relays are given another slot", in: keeping(all), expect: forgotten, steps: steps([]Step{warm,
			{At: 4503 * ms, Do: Rename{Slot: "other"}}, {At: 5003 * ms, Do: Kill{Relay: 0, Down: time.Second}}}, load(4*time.Second, 7*time.Second, 50*ms))},
	}

	dies := []Step{{At: 7003 * ms, Do: Kill{Relay: 0, Down: 700 * ms}}}
	busy := steps([]Step{warm}, load(4*time.Second, 9*time.Second, 100*ms))
	poison := []Step{{At: 6700 * ms, Do: Write{Seed: 2, Rows: 5, Keys: 1, Poison: Unroutable}}}
	for _, n := range []int{1, 3, 8} {
		promoted := []Step{{At: 7003 * ms, Do: Promote{Txns: n, Down: 500 * ms}}}
		name := fmt.Sprintf("a standby is promoted without the last %d transactions", n)
		scenarios = append(scenarios,
			resumeCase{name: name, in: all, expect: forgotten, steps: steps(busy, promoted)},
			resumeCase{name: name + ", and the relay crashes with the old server", in: all, expect: forgotten, steps: steps(busy, dies, promoted)},
			resumeCase{name: name + ", and maybe without a dead letter", in: withDeadLetters(all), expect: forgotten, steps: steps(busy, poison, promoted)})
	}

	for _, c := range []struct {
		at   time.Duration // a backup is taken every two seconds
		name string
	}{
		{7903 * ms, "a backup is restored, and ids come again for other events"},
		{6053 * ms, "a backup is restored, and ids and positions come again for other events"},
	} {
		restored := []Step{{At: c.at, Do: Restore{Down: 500 * ms}}}
		dies := []Step{{At: c.at, Do: Kill{Relay: 0, Down: 700 * ms}}}
		scenarios = append(scenarios,
			resumeCase{name: c.name, in: all, expect: forgotten, steps: steps(busy, restored)},
			resumeCase{name: c.name + ", and the slot stays active for a while", in: all, expect: forgotten,
				steps: steps(busy, restored, []Step{{At: c.at + 510*ms, Do: HoldSlot{For: 5 * time.Second}}})}, // seed 710404
			resumeCase{name: c.name + ", and the relay crashes", in: streams(), expect: forgotten, steps: steps(busy, restored, dies)},
			resumeCase{name: c.name + ", and the relay crashes", in: exactly(streams()), expect: forgotten, steps: steps(busy, restored, dies)},
			resumeCase{name: c.name + ", after a dead letter", in: withDeadLetters(all), expect: forgotten, steps: steps(busy, poison, restored)})
	}

	// Regression for seed 91269139. The race occurs in a few percent of runs, so use -count=20.
	for after := 4100 * ms; after < 5*time.Second; after += 50 * ms {
		scenarios = append(scenarios, resumeCase{name: fmt.Sprintf("the lock is lost %v after rows began to wait for their copy, and another relay leads", after),
			in: far(autoSetups()[:1]), steps: []Step{
				{At: 0, Do: Write{Seed: 1, Rows: 50, Keys: 5}}, {
					At: time.Second,
					Do: between{Write: Write{Seed: 2, Rows: 300, Keys: 5}, After: after, Then: Terminate{Replication: true}},
				}}})
	}

	for _, h := range scenarios {
		for _, setup := range h.in {
			t.Run(h.name+"/"+short(setup), func(t *testing.T) {
				t.Parallel()
				r := run(t, Plan{Setup: setup, Steps: h.steps, Expect: h.expect})
				if len(r.Violations) > 0 {
					t.Fatalf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
				}
				t.Logf("%d events, %d duplicates; exceptions: %v", r.Events, r.Duplicates, r.Excepted)
			})
		}
	}
}

// resumeCase is a sequence of steps to run under each of several setups.
type resumeCase struct {
	name   string
	in     []Setup
	steps  []Step
	expect []Exception
}

// A promoted standby can have rows without their published_at updates, and a slot already past
// them. They are never streamed again, but the relay must still mark or delete them.
func TestFailoverLosesUpdates(t *testing.T) {
	for _, setup := range slices.Concat(havingState(settling(streams())), exactly(settling(streams()))) {
		t.Run(short(setup), func(t *testing.T) {
			t.Parallel()
			r := run(t, Plan{
				Setup: setup,
				Steps: []Step{
					few(time.Second), few(4 * time.Second), {At: 4070 * time.Millisecond, Do: Housekeeping{}},
					{At: 4080 * time.Millisecond, Do: Promote{Down: time.Second / 2, Bare: true}}, few(8 * time.Second),
				},
			})
			if len(r.Violations) > 0 || r.Unsettled > 0 || setup.Exact && setup.State && r.Duplicates > 0 {
				t.Fatalf("%v; %d rows are published and not settled\n%s\n%s", r.Violations, r.Unsettled, r.Plan, r.Log)
			}
		})
	}
}

// The relay crashes at many instants while it writes or retries dead letters.
func TestCrashAroundDeadLetters(t *testing.T) {
	const ms = time.Millisecond
	all := withDeadLetters(slices.Concat(havingState(streams()), exactly(havingState(streams())), exactly(tables()[:1])))
	warm := Step{At: time.Second, Do: Write{Seed: 1, Rows: 50, Keys: 5}}
	deadLettering := steps([]Step{warm,
		{At: 2 * time.Second, Do: Refuse{Err: kerr.InvalidRecord, Seed: 2, Row: 0, For: 2 * time.Second}},
		{At: 2 * time.Second, Do: Write{Seed: 2, Rows: 5, Keys: 2}},
		{At: 2500 * ms, Do: Write{Seed: 3, Rows: 5, Keys: 2}},
		{At: 5 * time.Second, Do: review{}},
	}, load(4900*ms, 5100*ms, 20*ms))

	for _, h := range []struct {
		resumeCase
		from, to, pause time.Duration
	}{
		{resumeCase{name: "plain rows are settled, and others are dead-lettered", in: all, steps: steps([]Step{warm,
			{At: 5 * time.Second, Do: Write{Seed: 2, Rows: 5, Keys: 2, Poison: Unroutable}}}, load(4990*ms, 5020*ms, 4*ms))}, 5002 * ms, 5040 * ms, 6 * ms},
		{resumeCase{name: "rows that were dead-lettered are published", in: all, steps: deadLettering}, 5002 * ms, 5100 * ms, 14 * ms},
	} {
		for _, setup := range h.in {
			t.Run(h.name+"/"+short(setup), func(t *testing.T) {
				t.Parallel()
				for _, do := range []Action{Kill{Relay: 0, Down: time.Second}, Blackout{Relay: 0, Down: time.Second}} {
					for at := h.from; at < h.to; at += h.pause {
						if r := run(t, Plan{Setup: setup, Steps: steps(h.steps, []Step{{At: at, Do: do}})}); len(r.Violations) > 0 {
							t.Fatalf("%v\n%s\n%s", r.Violations, r.Plan, r.Log)
						}
					}
				}
			})
		}
	}
}

// streams returns wal-mode setups for each after-publish action, with and without walrelay_state.
func streams() []Setup {
	var all []Setup
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete, checkpoint.Keep} {
		s := plain(after)
		s.Slot = true
		s.Delay = time.Millisecond
		all = append(all, s)
		s.Table = withStateTable(relay.WAL).Table
		all = append(all, s)
	}
	return all
}

// tables returns the polling-mode setups.
func tables() []Setup {
	var all []Setup
	for _, after := range []checkpoint.AfterPublish{checkpoint.Mark, checkpoint.Delete} {
		s := withStateTable(relay.Polling)
		s.After = after
		s.Delay = time.Millisecond
		all = append(all, s)
	}
	return all
}

// autoSetups returns the auto-mode setups, which poll before they stream.
func autoSetups() []Setup {
	var all []Setup
	for _, s := range tables() {
		s.Mode = relay.Auto
		all = append(all, s)
	}
	return all
}

func with(all []Setup, change func(*Setup)) []Setup {
	all = slices.Clone(all)
	for i := range all {
		change(&all[i])
	}
	return all
}

func exactly(all []Setup) []Setup { return with(all, func(s *Setup) { s.Exact = true }) }
func paired(all []Setup) []Setup  { return with(all, func(s *Setup) { s.Relays = 2 }) }

// withDeadLetters adds a dead-letter table to the setups that support one.
func withDeadLetters(all []Setup) []Setup {
	return with(settling(all), func(s *Setup) { s.DeadLetters = true })
}

func keeping(all []Setup) []Setup {
	return slices.DeleteFunc(slices.Clone(all), func(s Setup) bool { return s.After != checkpoint.Keep })
}

// settling selects the setups that mark or delete published rows.
func settling(all []Setup) []Setup {
	return slices.DeleteFunc(slices.Clone(all), func(s Setup) bool { return s.After == checkpoint.Keep })
}

// far configures two relays that poll slowly.
func far(all []Setup) []Setup {
	return with(all, func(s *Setup) { s.Relays, s.BatchRows, s.Delay = 2, 7, 30*time.Millisecond })
}

func havingState(all []Setup) []Setup {
	return slices.DeleteFunc(slices.Clone(all), func(s Setup) bool { return !s.State })
}

// short returns a setup's subtest name.
func short(s Setup) string {
	delivery := "at least once"
	if s.Exact {
		delivery = "exactly once"
	}
	return fmt.Sprintf("%s, %s, %s", delivery, s.name(), s.After)
}

func few(at time.Duration) Step { return Step{At: at, Do: Write{Seed: uint64(at), Rows: 3, Keys: 3}} }

// load returns small transactions at regular intervals.
func load(from, to, pause time.Duration) []Step {
	return every(from, to, pause, Write{Rows: 3, Keys: 3})
}

// every repeats an action at regular intervals. Each Write gets a new seed.
func every(from, to, pause time.Duration, do Action) []Step {
	var all []Step
	for at := from; at < to; at += pause {
		if w, ok := do.(Write); ok {
			w.Seed = uint64(at+1)<<4 | uint64(w.How)
			do = w
		}
		all = append(all, Step{At: at, Do: do})
	}
	return all
}

func steps(parts ...[]Step) []Step { return sorted(slices.Concat(parts...)) }

// flowing asserts that all events are published.
type flowing struct{}

func (flowing) String() string { return "every event is on Kafka by now" }

func (flowing) do(w *world) { w.flowing("") }

// expectIdle asserts that the WAL does not grow for a period.
type expectIdle struct{ For time.Duration }

func (a expectIdle) String() string {
	return fmt.Sprintf("nobody writes for %v, the relay included", a.For)
}

func (a expectIdle) do(w *world) {
	before, _ := w.pg.LSN()
	w.later(a.For, func() {
		if after, _ := w.pg.LSN(); after != before {
			w.violate(pgfake.Harmless, "the relay has written %d bytes of WAL in %v without an event", after-before, a.For)
		}
	})
}

// starve stalls the stream after a number of events, gives the relay two seconds to publish and
// mark them, and runs Then.
type starve struct {
	Events int
	Then   Action
}

func (a starve) String() string {
	return fmt.Sprintf("nothing passes on the stream after event %d; two seconds later %v", a.Events, a.Then)
}

func (a starve) do(w *world) {
	come := func() int {
		w.ledger.mu.Lock()
		defer w.ledger.mu.Unlock()
		return len(w.ledger.events)
	}
	w.later(0, func() {
		for come() < a.Events {
			time.Sleep(time.Millisecond)
		}
		stream := slices.MaxFunc(w.postgresLinks(""), func(a, b *memnet.Link) int {
			return cmp.Compare(a.Passed(memnet.ToClient), b.Passed(memnet.ToClient))
		})
		stream.Stall()
		time.Sleep(2 * time.Second)
		a.Then.do(w)
	})
}

// between commits its Write after the relay stops polling and before it streams, so that the relay
// must read the rows from the table during the switch. After a delay, it runs Then.
type between struct {
	Write
	After time.Duration
	Then  Action
}

func (a between) String() string {
	return fmt.Sprintf("%v, as a relay goes from the table to its slot; %v later %v", a.Write, a.After, a.Then)
}

func (a between) do(w *world) {
	polls := func() bool {
		return slices.ContainsFunc(w.replicas, func(r *replica) bool {
			p := r.process()
			return p != nil && p.relay.Status().Phase == string(polling.PhasePolling)
		})
	}
	w.later(0, func() {
		for _, now := range []bool{true, false} {
			for range 6000 {
				if polls() == now {
					break
				}
				time.Sleep(10 * time.Millisecond)
			}
		}

		a.Write.do(w)
		time.Sleep(a.After)
		a.Then.do(w)
	})
}

// adjoin is a transaction whose commit record starts exactly at the slot's confirmed LSN.
type adjoin struct {
	Write
	After time.Duration
}

func (a adjoin) String() string {
	return fmt.Sprintf("%v; it commits %v later, where the slot has confirmed everything", a.Write, a.After)
}

func (a adjoin) do(w *world) {
	rows, _ := a.rows(w.plan.Setup)
	tx := w.pg.Begin()
	tx.Insert(rows...)

	w.later(a.After, func() {
		slot, _ := w.pg.Slot(w.slot())
		txn := tx.Commit()
		if txn.Final != slot.ConfirmedFlushLSN {
			w.violate(NothingRuns, "the transaction commits at %s, and the slot has confirmed %s", txn.Final, slot.ConfirmedFlushLSN)
		}
		w.committed(txn)
	})
}
