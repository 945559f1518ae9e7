package simulation

import (
	"strings"
	"testing"
	"time"

	"walrelay/checkpoint"
	"walrelay/relay"
)

// Transactions that PostgreSQL sends while they are in progress are published like any other, and
// only those that the relay cannot hold or trust make it use protocol 1.
func TestTransactionsInProgress(t *testing.T) {
	const s = time.Second
	held := Write{Seed: 1, Rows: 40, Keys: 3, Bulk: 1 << 20, Released: true, RolledBack: 7, How: Slow, Late: 6 * s}
	small := func(seed uint64) Write { return Write{Seed: seed, Rows: 2, Keys: 3} }
	during := func(fault Action) []Step {
		return []Step{{At: s, Do: held}, {At: 2 * s, Do: small(2)}, {At: 3 * s, Do: fault}, {At: 6 * s, Do: small(3)}}
	}

	deleted := held
	deleted.Delete = true
	released := held
	released.RolledBack = 0
	for _, c := range []struct {
		name     string
		messages bool
		steps    []Step
		cause    string // of the fallback to protocol 1, if any
		returns  bool
	}{
		{name: "savepoints", steps: during(Housekeeping{})},
		{name: "deleted rows", steps: []Step{{At: s, Do: deleted}, {At: 2 * s, Do: small(2)}}},
		{name: "rollback", steps: []Step{{At: s, Do: Write{Seed: 1, Rows: 40, Keys: 3, Bulk: 1 << 20, How: Aborted}}, {At: 2 * s, Do: small(2)}}},
		{name: "relay crashes", steps: during(Kill{Relay: 0, Down: s})},
		{name: "server crashes", steps: append(during(Crash{}), Step{At: 8 * s, Do: Housekeeping{}})},
		{name: "column is added", steps: []Step{{At: s, Do: small(2)}, {At: 2 * s, Do: AddColumn{Name: "note"}}, {At: 3 * s, Do: held}, {At: 12 * s, Do: small(3)}}},
		{name: "overflow", cause: "exceeds", returns: true, steps: []Step{
			{At: s, Do: small(2)}, {At: s, Do: overflowing(1, Plain)}, {At: s, Do: small(3)}, {At: 9 * s, Do: Housekeeping{}}, {At: 30 * s, Do: small(4)}}},
		{name: "overflow before the commit", cause: "exceeds", steps: []Step{
			{At: s, Do: Write{Seed: 1, Rows: 1700, Size: 12 << 10, Keys: 5, How: Slow, Late: 30 * s}}, {At: 2 * s, Do: small(2)}, {At: 9 * s, Do: Housekeeping{}}}},
		{name: "oversized row", cause: "has a row", steps: []Step{{At: s, Do: Write{Seed: 1, Rows: 9, Keys: 3, Bulk: 1 << 20, Poison: Huge}}}},
		{name: "message in a savepoint", messages: true, cause: "logical message", steps: during(Housekeeping{})},
		{name: "message without a rollback", messages: true, steps: []Step{{At: s, Do: released}, {At: 2 * s, Do: small(2)}}},
		{name: "unannounced rollback", cause: "has not announced", steps: []Step{
			{At: s, Do: spilledSavepoint{}},
			{At: 2 * s, Do: small(2)},
			{At: 4 * s, Do: Kill{Relay: 0, Down: s}},
		}},
		{name: "server error", cause: "SQLSTATE", steps: []Step{{At: s, Do: FailStream{For: s / 100}}, {At: s, Do: held}, {At: s, Do: small(2)}}},
	} {
		for _, delivery := range []string{"at-least-once", "exactly-once"} {
			t.Run(c.name+" "+delivery, func(t *testing.T) {
				t.Parallel()
				setup := withStateTable(relay.WAL)
				setup.WorkMem = 64 << 10
				setup.Slot = true
				setup.DeadLetters = true
				setup.Delay = time.Millisecond
				setup.Exact = delivery == "exactly-once"
				setup.Messages = c.messages
				if c.messages {
					setup.After = checkpoint.Keep
					setup.Early = false
				}

				r := mustPass(t, Plan{Setup: setup, Steps: c.steps})
				_, cause, fellBack := strings.Cut(r.Log, "cannot be read while it is in progress")
				cause, _, _ = strings.Cut(cause, "\n")
				if fellBack != (c.cause != "") || !strings.Contains(cause, c.cause) {
					t.Errorf("the cause of the fallback is %q, want %q\n%s", cause, c.cause, r.Log)
				}
				if returned := strings.Contains(r.Log, "return to pgoutput protocol 2"); returned != c.returns {
					t.Errorf("returned to protocol 2: %v, want %v\n%s", returned, c.returns, r.Log)
				}
				if r.Duplicates > 0 {
					t.Errorf("%d duplicates\n%s", r.Duplicates, r.Log)
				}
			})
		}
	}
}

// spilledSavepoint writes many rows in a savepoint, which a relay that restarts meanwhile gets from a
// spill file, and rolls them back after 10 seconds.
type spilledSavepoint struct{}

func (spilledSavepoint) String() string { return "a large savepoint is rolled back late" }

func (spilledSavepoint) do(w *world) {
	rows, _ := Write{Seed: 1, Rows: 5000, Keys: 3}.rows(w.plan.Setup)
	tx := w.pg.Begin()
	tx.Savepoint()
	tx.Insert(rows...)
	w.later(10*time.Second, func() {
		tx.Write(100)
		tx.RollbackToSavepoint()
		w.committed(tx.Commit())
	})
}

// A Stream Abort is not part of protocol 1, but PostgreSQL 18.6 can send one. It must not end the session.
func TestStreamAbortWithProtocol1(t *testing.T) {
	const s = time.Second
	setup := withStateTable(relay.WAL)
	setup.WorkMem = 64 << 10
	setup.Slot = true
	setup.Delay = time.Millisecond
	r := mustPass(t, Plan{Setup: setup, Steps: []Step{
		{At: s, Do: overflowing(1, Plain)},
		{At: 3 * s, Do: strayAbort{}},
		{At: 4 * s, Do: Write{Seed: 2, Rows: 2, Keys: 3}},
	}})
	if !strings.Contains(r.Log, "with pgoutput protocol 1") || strings.Contains(r.Log, "session ended") || r.Duplicates > 0 {
		t.Errorf("want one fallback to protocol 1, no failure and no duplicates; got %d duplicates\n%s", r.Duplicates, r.Log)
	}
}

type strayAbort struct{}

func (strayAbort) String() string { return "a rollback causes a Stream Abort in either protocol" }

func (strayAbort) do(w *world) {
	tx := w.pg.Begin()
	tx.Write(100)
	tx.AbortWithStreamAbort()
}
