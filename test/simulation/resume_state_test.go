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
	warm := Step{time.Second, Write{Seed: 1, Rows: 50, Keys: 5}}
	all := slices.Concat(streams(), exactly(streams()))
	forgotten := []Exception{Forgotten}
	var rejected []Step
	for key := 1; key < 10; key++ {
		at := time.Duration(4+key) * time.Second
		seed := uint64(2 * key)
		rejected = append(rejected, Step{at, Refuse{kerr.InvalidRecord, seed, 0, 1, 2 * time.Second}},
			Step{at, Write{Seed: seed, Rows: 1, Keys: 1, Only: key}},
			Step{at + 2*ms, Write{Seed: seed + 1, Rows: 1, Keys: 1, Only: key}}) // often produced just as the rejection arrives
	}
	deleting := []Step{warm,
		{4 * time.Second, Write{Seed: 2, Rows: 20, Keys: 5, Delete: true}}, few(4100 * ms),
		{4100 * ms, Erase{9}}, {4110 * ms, Write{Seed: 3, Rows: 20, Keys: 5, Delete: true}},
		{4150 * ms, Kill{0, time.Second}}, {4200 * ms, Write{Seed: 4, Rows: 20, Keys: 5, Delete: true}},
		few(4200 * ms), {8 * time.Second, Crash{time.Second, 0}}, few(12 * time.Second),
	}
	scenarios := []resumeCase{
		{name: "another relay redelivers the first events of a key and crashes, and the former leader takes over",
			in: paired(havingState(settling(streams()))), steps: []Step{
				{time.Second, Write{Seed: 1, Rows: 1, Keys: 1}},
				{time.Second, LockRows{1, 25 * time.Second}},                                   // prevents confirmation of later rows
				{2 * time.Second, Write{Seed: 2, Rows: 500, Size: 12 << 10, Keys: 1, Only: 1}}, // more bytes than a relay may have in flight at once
				{4 * time.Second, Refuse{kerr.NotEnoughReplicas, 2, 20, 0, 9 * time.Second}},
				{4 * time.Second, Unplug{0, 8 * time.Second}},
				{11 * time.Second, Kill{1, 20 * time.Second}},
			}},
		{name: "a broker rejects an event and accepts the next one of its key", in: all, steps: steps([]Step{warm}, rejected)},
		{name: "a broker rejects a row, and the relay crashes before its dead letter is written", in: withDeadLetters(all), steps: []Step{warm,
			{4 * time.Second, LockTable{3 * time.Second}},
			{4010 * ms, Write{Seed: 2, Rows: 5, Keys: 2, Poison: Refused}},
			{4020 * ms, Write{Seed: 3, Rows: 5, Keys: 2}},
			{6 * time.Second, Kill{0, time.Second}},
			few(6100 * ms), few(9 * time.Second),
		}},
		{name: "a dead letter cannot be written, and the relay crashes", in: withDeadLetters(havingState(streams())), steps: []Step{
			{500 * ms, LockTable{30 * time.Second}}, {time.Second, Write{Seed: 1, Rows: 20, Keys: 5}},
			{1100 * ms, Write{Seed: 2, Rows: 5, Keys: 2, Poison: Unroutable}}, {1200 * ms, Write{Seed: 3, Rows: 20, Keys: 5}},
			{8 * time.Second, Kill{0, time.Second}}, {16 * time.Second, Kill{0, time.Second}},
		}},
		{name: "PostgreSQL stops before a published row is settled", in: withDeadLetters(all), steps: []Step{
			{200 * ms, LockTable{7 * time.Second}}, {4300 * ms, Write{Seed: 1, Rows: 1, Keys: 1}}, {5700 * ms, Stop{26 * time.Second, 3 * time.Second}},
		}},
		{name: "a relay crashes after settling, the next is idle, and PostgreSQL crashes", in: all, steps: []Step{warm,
			few(4 * time.Second), {4100 * ms, Kill{0, time.Second}}, {8 * time.Second, Crash{time.Second, 0}}, few(12 * time.Second),
		}},
		{name: "relay and PostgreSQL crash at the same moment", in: all, steps: steps([]Step{warm, {5003 * ms, Blackout{0, time.Second, 0}}},
			load(4*time.Second, 7*time.Second, 50*ms))},
		{name: "a relay is killed, and the next one a moment after its start", in: all, steps: steps([]Step{warm,
			{5003 * ms, Kill{0, time.Second}}, {6020 * ms, Kill{0, time.Second}}, {7050 * ms, Kill{0, time.Second}}}, load(4*time.Second, 8*time.Second, 50*ms))},
		{name: "a commit record begins exactly where the slot has confirmed the WAL", in: all, steps: []Step{warm,
			{2 * time.Second, adjoin{Write{Seed: 2, Rows: 3, Keys: 3}, 18 * time.Second}}, few(3 * time.Second),
			{19900 * ms, Kill{0, time.Second}}, few(24 * time.Second),
		}},
		{name: "walrelay_state is locked for an hour", in: havingState(all), expect: forgotten, steps: []Step{warm,
			{2 * time.Second, LockState{time.Hour}}, few(3 * time.Second), {4 * time.Second, Kill{0, time.Second}}, few(4500 * ms), few(9 * time.Second),
			{20 * time.Second, flowing{}}, {21 * time.Second, Crash{time.Second, 0}}, few(30 * time.Minute), {31 * time.Minute, flowing{}}, few(59 * time.Minute),
		}},
		{name: "an unrelated transaction is open for an hour", in: all, steps: []Step{warm,
			{2 * time.Second, LongTransaction{time.Hour}}, few(3 * time.Second), {4 * time.Second, Kill{0, time.Second}}, few(4500 * ms), few(9 * time.Second),
			{20 * time.Second, flowing{}}, few(30 * time.Minute), {31 * time.Minute, flowing{}}, few(59 * time.Minute),
		}},
		{name: "published rows are locked for a long time, and the relay crashes", in: append(exactly(streams()), exactly(tables())...), steps: []Step{warm,
			{4 * time.Second, Write{Seed: 2, Rows: 3, Keys: 3}}, {4 * time.Second, LockRows{9, 40 * time.Second}}, few(5 * time.Second),
			{6 * time.Second, Kill{0, time.Second}}, few(6500 * ms), {15 * time.Second, Terminate{Replication: false}},
			few(16 * time.Second), {20 * time.Second, Terminate{Replication: true}}, few(25 * time.Second),
		}},
		{name: "published rows are invisible for a long time, and the relay crashes", in: all, steps: []Step{warm,
			{4 * time.Second, Write{Seed: 2, Rows: 3, Keys: 3, How: Hidden, Late: 40 * time.Second}}, few(5 * time.Second),
			{6 * time.Second, Kill{0, time.Second}}, few(6500 * ms), {15 * time.Second, Terminate{Replication: false}},
			few(16 * time.Second), {20 * time.Second, Terminate{Replication: true}}, few(25 * time.Second),
		}},
		{name: "a relay is idle", in: slices.Concat(all, tables()), steps: []Step{warm, few(2 * time.Second), {30 * time.Second, expectIdle{10 * time.Minute}}}},
		{name: "sessions keep failing inside a large transaction", in: all, steps: steps([]Step{warm,
			{3 * time.Second, SlowKafka{100 * ms, 2 * time.Minute}}, {4 * time.Second, Write{Seed: 2, Rows: 10_000, Keys: 50}}, {90 * time.Second, flowing{}}},
			every(5*time.Second, 90*time.Second, 2*time.Second, Terminate{Replication: true}))},
		// seed 710722
		{name: "a relay crashes inside a transaction that is larger than its window, after settling all received rows", in: exactly(streams()), steps: []Step{warm,
			{2 * time.Second, starve{17_500, Kill{0, time.Second}}}, {2 * time.Second, Write{Seed: 2, Rows: 20_000, Keys: 50}},
		}},
		{name: "an application deletes its rows at once", in: withDeadLetters(all), steps: deleting},
		{name: "an application deletes its rows at once", in: slices.Concat(tables(), exactly(tables())), expect: []Exception{Missed}, steps: deleting},
		{name: "transactions are open or invisible while the relay switches from polling to streaming",
			in: slices.Concat(autoSetups(), exactly(autoSetups())), steps: steps([]Step{warm},
				every(0, 8*time.Second, 700*ms, Write{Rows: 3, Keys: 3, How: Hidden}),
				every(350*ms, 8*time.Second, 700*ms, Write{Rows: 3, Keys: 3, How: Slow}), load(0, 8*time.Second, 50*ms))},
		// seed 91266682
		{name: "dead letters are discarded and published, and relay and PostgreSQL crash one after the other", in: withDeadLetters(exactly(streams())), steps: []Step{
			{2000 * ms, Write{Seed: 95700052475906, Rows: 1, Keys: 8, Size: 30, Poison: Unreadable}},
			{4616 * ms, Write{Seed: 95700052475907, Rows: 18, Keys: 6, Size: 59, Poison: Unroutable, Delete: true}},
			{5014 * ms, review{}},
			{5523 * ms, Write{Seed: 95700052475904, Rows: 2, Keys: 12, Size: 10, Poison: Unroutable}},
			{5813 * ms, Kill{0, 3 * time.Second}}, {6085 * ms, Crash{4 * time.Second, time.Second}},
		}},
		{name: "a backup is restored while no relay runs, and a standby of it is promoted", in: exactly(streams()), steps: []Step{ // seed 64117
			{time.Second, Write{Seed: 1, Rows: 1, Keys: 1}}, {1500 * ms, Kill{0, 10 * time.Second}}, {5 * time.Second, Restore{4200 * ms, 300 * ms}},
			{7 * time.Second, Write{Seed: 2, Rows: 1, Keys: 1}}, {8 * time.Second, Promote{Down: 300 * ms}},
		}},
		{name: "relays are given another publication", in: all,
			steps: steps([]Step{warm, {5003 * ms, Rename{Publication: "other"}}, {5003 * ms, Kill{0, time.Second}}}, load(4*time.Second, 7*time.Second, 50*ms))},
		{name: "relays are given another slot", in: keeping(all), expect: forgotten, steps: steps([]Step{warm,
			{4503 * ms, Rename{Slot: "other"}}, {5003 * ms, Kill{0, time.Second}}}, load(4*time.Second, 7*time.Second, 50*ms))},
	}
	dies := []Step{{7003 * ms, Kill{0, 700 * ms}}}
	busy := steps([]Step{warm}, load(4*time.Second, 9*time.Second, 100*ms))
	poison := []Step{{6700 * ms, Write{Seed: 2, Rows: 5, Keys: 1, Poison: Unroutable}}}
	for _, n := range []int{1, 3, 8} {
		promoted := []Step{{7003 * ms, Promote{Txns: n, Down: 500 * ms}}}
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
		restored := []Step{{c.at, Restore{0, 500 * ms}}}
		dies := []Step{{c.at, Kill{0, 700 * ms}}}
		scenarios = append(scenarios,
			resumeCase{name: c.name, in: all, expect: forgotten, steps: steps(busy, restored)},
			resumeCase{name: c.name + ", and the slot stays active for a while", in: all, expect: forgotten,
				steps: steps(busy, restored, []Step{{c.at + 510*ms, HoldSlot{5 * time.Second}}})}, // seed 710404
			resumeCase{name: c.name + ", and the relay crashes", in: streams(), expect: forgotten, steps: steps(busy, restored, dies)},
			resumeCase{name: c.name + ", and the relay crashes", in: exactly(streams()), expect: forgotten, steps: steps(busy, restored, dies)},
			resumeCase{name: c.name + ", after a dead letter", in: withDeadLetters(all), expect: forgotten, steps: steps(busy, poison, restored)})
	}
	// Regression for seed 91269139. The race occurs in a few percent of runs, so use -count=20.
	for after := 4100 * ms; after < 5*time.Second; after += 50 * ms {
		scenarios = append(scenarios, resumeCase{name: fmt.Sprintf("the lock is lost %v after rows began to wait for their copy, and another relay leads", after),
			in: far(autoSetups()[:1]), steps: []Step{
				{0, Write{Seed: 1, Rows: 50, Keys: 5}}, {time.Second, between{Write{Seed: 2, Rows: 300, Keys: 5}, after, Terminate{Replication: true}}}}})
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
					few(time.Second), few(4 * time.Second), {4070 * time.Millisecond, Housekeeping{}},
					{4080 * time.Millisecond, Promote{Down: time.Second / 2, Bare: true}}, few(8 * time.Second),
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
	warm := Step{time.Second, Write{Seed: 1, Rows: 50, Keys: 5}}
	deadLettering := steps([]Step{warm,
		{2 * time.Second, Refuse{kerr.InvalidRecord, 2, 0, 0, 2 * time.Second}},
		{2 * time.Second, Write{Seed: 2, Rows: 5, Keys: 2}},
		{2500 * ms, Write{Seed: 3, Rows: 5, Keys: 2}},
		{5 * time.Second, review{}},
	}, load(4900*ms, 5100*ms, 20*ms))
	for _, h := range []struct {
		resumeCase
		from, to, pause time.Duration
	}{
		{resumeCase{name: "plain rows are settled, and others are dead-lettered", in: all, steps: steps([]Step{warm,
			{5 * time.Second, Write{Seed: 2, Rows: 5, Keys: 2, Poison: Unroutable}}}, load(4990*ms, 5020*ms, 4*ms))}, 5002 * ms, 5040 * ms, 6 * ms},
		{resumeCase{name: "rows that were dead-lettered are published", in: all, steps: deadLettering}, 5002 * ms, 5100 * ms, 14 * ms},
	} {
		for _, setup := range h.in {
			t.Run(h.name+"/"+short(setup), func(t *testing.T) {
				t.Parallel()
				for _, do := range []Action{Kill{0, time.Second}, Blackout{0, time.Second, 0}} {
					for at := h.from; at < h.to; at += h.pause {
						if r := run(t, Plan{Setup: setup, Steps: steps(h.steps, []Step{{at, do}})}); len(r.Violations) > 0 {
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

func few(at time.Duration) Step { return Step{at, Write{Seed: uint64(at), Rows: 3, Keys: 3}} }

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
		all = append(all, Step{at, do})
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
