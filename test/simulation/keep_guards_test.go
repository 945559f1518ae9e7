package simulation

import (
	"sync/atomic"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// These scenarios test the guards of the change from keep to mark. They catch mutants, so they must not depend on the wording of the log.

// assertion is a step that checks the state of the world.
type assertion struct {
	claim string
	holds func(*world) bool
}

func (a assertion) String() string { return "check that " + a.claim }

func (a assertion) do(w *world) {
	if !a.holds(w) {
		w.violate(Progress, "it is not true that %s", a.claim)
	}
}

var (
	changeIsComplete = assertion{
		claim: "the stored setting is mark, and no row is pending",
		holds: func(w *world) bool { return !w.storesKeep() && w.pg.Unmarked() == 0 },
	}
	keepIsStored = assertion{claim: "the stored setting is keep", holds: (*world).storesKeep}
)

// timeOut makes the statement with this tag fail as if it had waited for a lock, unless it is already prepared.
type timeOut struct {
	tag string
	For time.Duration
}

func (a timeOut) String() string { return "statement " + a.tag + " times out for " + a.For.String() }

func (a timeOut) do(w *world) {
	var over atomic.Bool
	failing := pgfake.Statement{
		Match: func(sql string) bool { return !over.Load() && pgfake.Tagged(a.tag)(sql) },
		Run: func(*pgfake.Call) ([][]any, error) {
			return nil, &pgfake.Error{Code: "55P03", Message: "canceling statement due to lock timeout"}
		},
	}

	w.pg.Handle(failing)
	w.later(a.For, func() {
		over.Store(true)
		w.pg.Handle(failing) // the server forgets which handler has matched
	})
}

// untilPolling changes the catalog so that streaming is impossible, until the first relay has fallen back to polling.
type untilPolling func(*pgfake.Catalog)

func (untilPolling) String() string { return "streaming is impossible until relay 0 polls" }

func (change untilPolling) do(w *world) {
	var before pgfake.Catalog
	w.pg.Change(func(c *pgfake.Catalog) { before = *c; change(c) })
	w.later(0, func() {
		defer w.pg.Change(func(c *pgfake.Catalog) { *c = before })
		for range 1000 {
			if p := w.replicas[0].process(); p != nil && p.relay.Status().Mode == string(relay.Polling) {
				return
			}
			time.Sleep(10 * time.Millisecond)
		}
		w.violate(Progress, "relay 0 has not fallen back to polling")
	})
}

// lockEveryRow locks all existing rows for that long. LockRows only picks among a few recent ones.
type lockEveryRow time.Duration

func (a lockEveryRow) String() string {
	return "the application locks every row for " + time.Duration(a).String()
}

func (a lockEveryRow) do(w *world) {
	for _, txn := range w.pg.Txns() {
		var ids []int64
		for _, r := range txn.Rows() {
			if w.pg.LockRow(r.ID) {
				ids = append(ids, r.ID)
			}
		}

		w.later(time.Duration(a), func() {
			for _, id := range ids {
				w.pg.UnlockRow(id)
			}
		})
	}
}

// The relay with mark starts at 6 s.
func TestKeptRowsAreMarkedAndNotResent(t *testing.T) {
	const s = time.Second
	toMark := ChangeAfter{To: checkpoint.Mark}
	toKeep := ChangeAfter{To: checkpoint.Keep}
	for name, faults := range map[string][]Step{
		"plain":            nil,
		"crash":            {{At: 4 * s, Do: LockRows{Rows: 3, For: 4 * s}}, {At: 7 * s, Do: Kill{Relay: 0, Down: s}}},
		"many rows":        {{At: 2 * s, Do: Write{Seed: 1, Rows: 10_500, Keys: 50}}, {At: 4 * s, Do: lockEveryRow(8 * s)}}, // the pass over the pages skips them
		"many pages":       {{At: 2 * s, Do: Write{Seed: 1, Rows: 10_500, Keys: 50}}},
		"locked row":       {{At: 4 * s, Do: LockRows{Rows: 3, For: 15 * s}}},
		"invisible commit": {{At: 4 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1, How: Hidden, Late: 12 * s}}},
		"late stream":      {{At: 4 * s, Do: BusyWalsender{For: 10 * s}}, {At: 5*s + s/2, Do: Write{Seed: 1, Rows: 3, Keys: 1}}},
		"polling":          {{At: 5*s + s/2, Do: untilPolling(func(c *pgfake.Catalog) { c.WALLevel = "replica" })}},
		"rollback":         {{At: 11 * s, Do: timeOut{tag: "settings-write", For: 8 * s}}, {At: 12 * s, Do: toKeep}, few(15 * s), {At: 17 * s, Do: toMark}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := mustPass(t, Plan{
				Setup: leavingKeep(false),
				Steps: steps(faults, load(s, 4*s, s/2), []Step{{At: 5 * s, Do: toMark}, {At: 40 * s, Do: changeIsComplete}}),
			})
			if r.Duplicates > 0 {
				t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
			}
		})
	}
}

// A transaction delays the marking from 6 s to 8 s, which is between two periodic checks of the publication.
func TestGapPreventsMarking(t *testing.T) {
	const s = time.Second
	for name, gap := range map[string][]Step{
		"slot dropped":      {few(5*s + s/4), {At: 5*s + s/2, Do: DropSlot{}}},
		"slot replaced":     {few(5*s + s/4), {At: 5*s + s/2, Do: ReplaceSlot{}}},
		"slot lost":         {{At: 7 * s, Do: LoseSlot{}}, few(7*s + s/2)},
		"unpublished":       {{At: 7 * s, Do: Unpublish{For: 5 * s}}, few(7*s + s/2)},
		"idle, unpublished": {few(3 * s), {At: 7 * s, Do: Unpublish{For: 5 * s}}}, // the relay cannot know that the gap has missed nothing
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			pending := assertion{claim: "three rows are still pending", holds: func(w *world) bool { return w.pg.Unmarked() >= 3 }}
			mustPass(t, Plan{Setup: leavingKeep(false), Expect: []Exception{Missed}, Steps: steps(gap, []Step{
				{At: 2 * s, Do: Write{Seed: 1, Rows: 1, Keys: 1, How: Slow, Late: 6 * s}},
				{At: 5 * s, Do: ChangeAfter{To: checkpoint.Mark}},
				{At: 15 * s, Do: keepIsStored}, {At: 15 * s, Do: pending},
			})})
		})
	}
}

// Polling cannot replace the stream yet, so the operator must learn that the stream is stuck.
func TestStuckRelayExitsWhileItLeavesKeep(t *testing.T) {
	const s = time.Second
	r := mustPass(t, Plan{Setup: leavingKeep(false), Steps: []Step{
		few(2 * s), {At: 5 * s, Do: ChangeAfter{To: checkpoint.Mark}}, {At: 5*s + s/2, Do: FailStream{For: 10 * s}}, few(6 * s), {At: 40 * s, Do: changeIsComplete},
	}})
	if r.Exits == 0 || r.Duplicates > 0 {
		t.Errorf("%d exits and %d duplicates, want an exit and no duplicate\n%s", r.Exits, r.Duplicates, r.Log)
	}
}
