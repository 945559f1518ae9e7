package state_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
	"walrelay/test/storetest"
)

const stream = "walrelay walrelay"

// stateRig is an empty walrelay_state.
type stateRig struct{ *storetest.Rig }

func newStateRig(t *testing.T) stateRig {
	t.Helper()
	return stateRig{storetest.New(t, "")}
}

// Conditions on walrelay_state.
const (
	progressRow = "outbox = 'outbox' AND shard = -1"
	recordRow   = "outbox = 'outbox' AND shard = 65536"
)

// addLookalikes copies a row to another outbox, and to another kind of row.
func (r stateRig) addLookalikes(t *testing.T, row string) {
	t.Helper()
	r.Exec(t, `INSERT INTO walrelay_state (outbox, shard, table_oid, system_id, snapshot, until_lsn)
		SELECT name, kind, table_oid, system_id, snapshot, until_lsn
		FROM walrelay_state, LATERAL (VALUES ('other', shard), (outbox, 7)) v (name, kind) WHERE `+row)
}

// changeInPlace changes the only row, and puts it back at the ctid that the relay has from its second write. In
// production, another row gets that address after a vacuum.
func (r stateRig) changeInPlace(t *testing.T, assignment string) {
	t.Helper()
	r.Expect(t, "SELECT ctid FROM walrelay_state", "(0,2)")
	r.Exec(t, fmt.Sprintf(`CREATE TEMP TABLE changed AS TABLE walrelay_state; UPDATE changed SET %s; TRUNCATE walrelay_state;
		INSERT INTO walrelay_state TABLE changed; UPDATE walrelay_state SET updated_at = now(); DROP TABLE changed`, assignment))
}

func progress(process state.Process, lsn pglogrepl.LSN) state.Progress {
	return state.Progress{Process: process, Settled: outbox.Position{LSN: lsn}}
}

func (r stateRig) claim(t *testing.T, p state.Progress, want bool) {
	t.Helper()
	if claimed, err := state.ProgressOf(r.Outbox).Claim(t.Context(), r.Conn.PgConn(), r.Info, p, stream); err != nil || claimed != want {
		t.Errorf("Claim(%+v) = %t, %v; want %t", p, claimed, err, want)
	}
}

func (r stateRig) advance(t *testing.T, p state.Progress, want bool) {
	t.Helper()
	if advanced, err := state.ProgressOf(r.Outbox).Advance(t.Context(), r.Conn, p, stream, state.CommitAsync); err != nil || advanced != want {
		t.Errorf("Advance(%+v) = %t, %v; want %t", p, advanced, err, want)
	}
}

func (r stateRig) expectProgress(t *testing.T, want state.Progress) {
	t.Helper()
	got, err := state.ProgressOf(r.Outbox).Read(t.Context(), r.Conn, r.Info, stream)
	must(t, err)
	if *got != want {
		t.Errorf("the progress is %+v, want %+v", *got, want)
	}
}

// withoutWaiting fails the test if f waits for a row lock. ProgressStore.Advance and SlotStore.Write do not return such a timeout.
func (r stateRig) withoutWaiting(t *testing.T, f func()) {
	t.Helper()
	_, err := r.Conn.Exec(t.Context(), "BEGIN")
	must(t, err)
	f()
	if tag, err := r.Conn.Exec(t.Context(), "COMMIT"); err != nil || tag.String() != "COMMIT" {
		t.Errorf("a statement has waited for the lock: %v, %v", tag, err)
	}
}

func TestProgress(t *testing.T) {
	r := newStateRig(t)
	run := func(name string, test func(t *testing.T)) {
		t.Run(name, func(t *testing.T) {
			r.Exec(t, "TRUNCATE walrelay_state")
			r.claim(t, progress("old", 1), true)
			test(t)
		})
	}

	for name, change := range map[string]string{
		"another outbox":      "outbox = 'other'",
		"another kind of row": "shard = 7",
		"another table":       "table_oid = 1",
		"another cluster":     "system_id = 1",
		"past the WAL":        "until_lsn = 'FFFFFFFF/0'",
	} {
		run(name, func(t *testing.T) {
			r.expectProgress(t, progress("old", 1))
			r.Exec(t, "UPDATE walrelay_state SET "+change)
			r.expectProgress(t, state.Progress{})

			r.claim(t, progress("new", 2), true)
			r.expectProgress(t, progress("new", 2))
		})
	}

	run("former leader", func(t *testing.T) {
		r.addLookalikes(t, progressRow)
		r.advance(t, progress("old", 2), true)
		r.advance(t, progress("old", 3), true)
		r.expectProgress(t, progress("old", 3))

		r.claim(t, progress("old-successor", 4), true)
		r.advance(t, progress("old", 5), false)
		r.expectProgress(t, progress("old-successor", 4))
		r.Expect(t, "SELECT until_lsn FROM walrelay_state WHERE NOT ("+progressRow+")", "0/1 0/1")
	})

	for _, change := range []string{"snapshot = 'new 0 " + stream + "'", "outbox = 'other'", "shard = 7"} {
		run("reused address", func(t *testing.T) {
			r.advance(t, progress("old", 2), true)
			r.changeInPlace(t, change)
			r.advance(t, progress("old", 3), false)
			r.Expect(t, "SELECT until_lsn FROM walrelay_state", "0/2")
		})
	}

	run("locked", func(t *testing.T) {
		r.addLookalikes(t, progressRow)
		r.advance(t, progress("old", 2), true)
		expectUnlocked := func(want bool) {
			if unlocked, err := state.ProgressOf(r.Outbox).Unlocked(t.Context(), r.Conn); err != nil || unlocked != want {
				t.Errorf("Unlocked = %t, %v; want %t", unlocked, err, want)
			}
		}

		unlock := r.Lock(t, "walrelay_state", progressRow)
		r.withoutWaiting(t, func() {
			r.advance(t, progress("old", 3), false)
			r.claim(t, progress("new", 4), false)
			expectUnlocked(false)
		})
		unlock()
		expectUnlocked(true)
		r.expectProgress(t, progress("old", 2))
	})

	run("time", func(t *testing.T) {
		r.addLookalikes(t, progressRow)
		r.Exec(t, "UPDATE walrelay_state SET updated_at = 'epoch' WHERE "+progressRow)
		var own bool
		must(t, r.Conn.QueryRow(t.Context(), "/* walrelay:time */ SELECT "+state.ProgressOf(r.Outbox).TimeSQL()+" = 'epoch'", state.For(r.Outbox).Name()).Scan(&own))
		if !own {
			t.Error("the time is that of another row")
		}
	})

	run("replaced table", func(t *testing.T) {
		r.advance(t, progress("old", 2), true)
		replaced := r.Replaced()
		for _, way := range []string{"by address", "by key"} {
			_, err := state.ProgressOf(replaced).Advance(t.Context(), r.Conn, progress("old", 3), stream, state.CommitAsync)
			storetest.ExpectGuard(t, "Advance "+way, err)
		}

		_, err := state.ProgressOf(replaced).Claim(t.Context(), r.Conn.PgConn(), r.Info, progress("new", 3), stream)
		storetest.ExpectGuard(t, "Claim", err)
	})
}

// A former leader's write can arrive late. If it lowered the limit, the slot would look as if someone had advanced it.
func TestLimitOfTheSlotRecord(t *testing.T) {
	r := newStateRig(t)
	const low, high = pglogrepl.LSN(1 << 20), pglogrepl.LSN(2 << 20)
	write := func(t *testing.T, o *table.Outbox, lsn pglogrepl.LSN) (pglogrepl.LSN, error) {
		return state.SlotOf(o).Write(t.Context(), r.Conn, r.Info, state.SlotRecord{Slot: slotName, Confirmed: lsn})
	}
	expectLimit := func(t *testing.T, lsn, want pglogrepl.LSN) {
		t.Helper()
		limit, err := write(t, r.Outbox, lsn)
		must(t, err)
		stored, _, err := state.SlotOf(r.Outbox).Read(t.Context(), r.Conn)
		must(t, err)
		if limit < want || limit > want+1000 || stored.Limit != limit {
			t.Errorf("after writing %v, the limit is %v and is read as %v, want just over %v", lsn, limit, stored.Limit, want)
		}
	}
	run := func(name string, test func(t *testing.T)) {
		t.Run(name, func(t *testing.T) {
			r.Exec(t, "TRUNCATE walrelay_state")
			expectLimit(t, high, high)
			expectLimit(t, low, high)
			test(t)
		})
	}

	run("outdated address", func(t *testing.T) {
		r.Exec(t, "UPDATE walrelay_state SET updated_at = now()")
		expectLimit(t, low, high)
	})

	for _, change := range []string{"system_id = 1", "outbox = 'other'", "shard = 7"} {
		run("another record", func(t *testing.T) {
			r.changeInPlace(t, change)
			if stored, _, err := state.SlotOf(r.Outbox).Read(t.Context(), r.Conn); err != nil || stored.Limit != 0 {
				t.Errorf("with %s, the limit is %v, %v", change, stored.Limit, err)
			}
			expectLimit(t, low, low)
		})
	}

	run("copy of an earlier release", func(t *testing.T) {
		r.Exec(t, `UPDATE walrelay_state SET shard = 69632;
			INSERT INTO walrelay_state (outbox, shard, table_oid, system_id) VALUES ('outbox', 65537, 1, 1)`) // a gap that was cleared
		if stored, _, err := state.SlotOf(r.Outbox).Read(t.Context(), r.Conn); err != nil || stored.Limit < high {
			t.Errorf("the limit is %v, %v; want just over %v", stored.Limit, err, high)
		}
	})

	run("locked", func(t *testing.T) {
		r.addLookalikes(t, recordRow)
		defer r.Lock(t, "walrelay_state", recordRow)()
		r.withoutWaiting(t, func() {
			if _, err := write(t, r.Outbox, high); !errors.Is(err, state.ErrLocked) {
				t.Errorf("got the error %v, want ErrLocked", err)
			}
		})
	})

	run("replaced table", func(t *testing.T) {
		replaced := r.Replaced()
		for _, way := range []string{"by address", "by key"} {
			_, err := write(t, replaced, high)
			storetest.ExpectGuard(t, "Write "+way, err)
		}
		_, _, err := state.SlotOf(replaced).Read(t.Context(), r.Conn)
		storetest.ExpectGuard(t, "Read", err)
	})
}
