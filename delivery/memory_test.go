package delivery

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/settle"
	"walrelay/postgres/table"
)

// admits gives every session the same admission.
type admits struct {
	NoTables
	Admission
}

func (a *admits) Ensure(context.Context, *pgx.Conn, table.Info) (Admission, error) {
	return a.Admission, nil
}

func newMemory(tables Tables) *Memory {
	return NewMemory(&Deps{Tables: tables, Guarantee: AtLeastOnce{}, DeadLetters: newDeadLetters(oneTopic{}, io.Discard, nil)})
}

func admit(t *testing.T, m *Memory) Session {
	t.Helper()
	session, err := m.Admit(t.Context(), nil, table.Info{})
	if err != nil {
		t.Fatal(err)
	}
	return session
}

func TestAdmitForgetsThePreviousSession(t *testing.T) {
	tables := &admits{Admission: Admission{ShardedByAggregateID: true}}
	m := newMemory(tables)
	deadLetters := m.deadLetters
	row := checkpoint.Row{RowID: 1, EventID: outbox.EventID{1}}
	at := outbox.Position{LSN: 100}

	s := admit(t, m)
	s.Copying = true
	s.Replays = true
	deadLetters.Diversion.Begin(true)
	deadLetters.Load(settle.DeadLetterColumns{}, settle.BlockedKeys{}, Known{Unblocking: map[checkpoint.Row]outbox.Position{row: at}})

	expect := func(want bool) {
		t.Helper()
		for name, got := range map[string]bool{
			"sharded by aggregate id": s.ShardedByAggregateID,
			"copying":                 s.Copying,
			"no background retry":     !deadLetters.Diversion.AllowsBackgroundRetry(s),
			"covers the dead letter":  deadLetters.Covers(row, at, time.Time{}),
		} {
			if got != want {
				t.Errorf("%s: got %t, want %t", name, got, want)
			}
		}
	}

	expect(true)
	tables.Admission = Admission{}
	s = admit(t, m)
	expect(false)
}

// The disk guard of a relay that has never led must still read walrelay_state.
func TestStateIsAssumedUntilASessionIsAdmitted(t *testing.T) {
	m := newMemory(&admits{Admission: Admission{WhyNoState: "missing", LeavingKeep: true}})
	if !m.Latest.MayHaveState() || m.Latest.LeavingKeep() {
		t.Error("before the first session, want state and no change from keep")
	}

	if !admit(t, m).LacksState() || m.Latest.MayHaveState() || !m.Latest.LeavingKeep() {
		t.Error("the answers are not those of the session")
	}
}

func TestRelayWithoutTablesDoesNotLackState(t *testing.T) {
	if s := admit(t, newMemory(NoTables{})); s.HasState || s.LacksState() {
		t.Errorf("the session is %+v", s)
	}
}

func TestAdoptDropsTheRowsOfAnotherTable(t *testing.T) {
	for oid, want := range map[uint32]int{1: 3, 2: 1} {
		var c Carried
		c.Replace(1, make([]checkpoint.Pending, 2))
		c.Adopt(oid, make([]checkpoint.Pending, 1))
		if len(c.Rows()) != want || !c.BelongsTo(oid) {
			t.Errorf("table %d: %d rows of table %d, want %d", oid, len(c.Rows()), c.table, want)
		}
	}
}
