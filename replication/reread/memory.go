package reread

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/logonce"
	"walrelay/postgres"
	"walrelay/postgres/state"
)

// Memory is what the process has learned about how the application writes its rows.
type Memory struct {
	log    *slog.Logger
	logged logonce.Messages
	habit  habit
	types  typeChecks
	probed bool // probePendingRows has run
}

// NewMemory returns the memory of a process that has seen no row.
func NewMemory(log *slog.Logger) *Memory {
	return &Memory{log: log, types: typeChecks{states: make(map[eventType]*typeState)}}
}

// habit is the state.Habit of the table. The stream goroutine sets it, and the settle goroutine stores it.
type habit struct{ known atomic.Uint32 }

func (h *habit) get() state.Habit { return state.Habit(h.known.Load()) }

// set never returns to an earlier habit, so FillsIn is final.
func (h *habit) set(to state.Habit) { h.known.Store(uint32(max(to, h.get()))) }

// learn records what the comparison of a streamed row shows about its type and the table.
func (m *Memory) learn(kind *typeState, r *Row, stored storedRow, result difference) {
	kind.undecided = false

	switch result {
	case rowMatches, rowRemoved:
		kind.checked = true
		kind.emptyChecked = kind.emptyChecked || looksLikeDraft(r.Event.Payload)
		m.types.matched = m.types.matched || result == rowMatches
	case rowFilledIn:
		m.rereadType(kind, r.ID)
	case rowPossiblyFilledIn:
		kind.undecided = true
		kind.doubted = kind.doubted || stored.laterCommand || stored.sameXID
		if m.habit.get() == state.HabitUnknown && !stored.sameXID { // a match of another type must not make the table complete
			m.habit.set(state.FillsIn)
		}
	case rowEditedLater:
		m.warnOfEdit(r.ID)
		kind.undecided = true
	case rowCleared:
		kind.undecided = true
		kind.doubted = kind.doubted || stored.sameXID
	}
}

func (m *Memory) rereadType(kind *typeState, row checkpoint.Row) {
	if m.logged.First("filled in") {
		m.log.Info("the application completes rows after inserting them: events of those types are read from the table", "row", row.ID())
	}
	m.habit.set(state.FillsIn)
	kind.filledIn = true
}

// warnOfEdit logs, once per process, that an event was published as it was inserted, although its row has changed since.
func (m *Memory) warnOfEdit(row checkpoint.Row) {
	if m.logged.First("edited") {
		m.log.Warn("the application changes rows after inserting them, but the stream contains only the inserted values", "row", row.ID(),
			"remedy", "insert each event with its final values, and a later change as a new event. RELAY_MODE=auto helps only if the update is in "+
				"the inserting transaction: it can miss a later one, such as ON CONFLICT DO UPDATE, and rows that the application deletes")
	}
}

// CaughtUp concludes that the rows are inserted complete, if one was. That waits for the end of the first backlog, because
// a later part of it may have been filled in inside savepoints.
func (m *Memory) CaughtUp() {
	if m.types.matched {
		m.habit.set(state.InsertsComplete)
	}
}

// LoadHabit reads from walrelay_state what earlier leaders have found out. It must precede the dry run, which resets the cmin of pending rows.
func (m *Memory) LoadHabit(ctx context.Context, conn *pgx.Conn, t Table) (*HabitStore, error) {
	stored, err := state.HabitOf(t.Deps.Outbox).Read(ctx, conn)
	if err != nil {
		return nil, err
	}
	m.habit.set(stored)

	store := &HabitStore{table: t, habit: &m.habit, stored: stored}
	if m.habit.get() != state.HabitUnknown || m.probed || !t.settles() {
		return store, nil
	}
	m.probed = true
	return store, m.probePendingRows(ctx, conn, t)
}

// probePendingRows stands in for a comparison of the rows that precede the slot, which are never streamed. A row that was
// the first write of its transaction cannot have been filled in.
func (m *Memory) probePendingRows(ctx context.Context, conn *pgx.Conn, t Table) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	result, err := postgres.Probe(ctx, conn.PgConn(), "SET LOCAL lock_timeout = 100", fmt.Sprintf(`/* walrelay:unchanged-rows */
SELECT bool_and(cmin::text = '0' AND xmax::text = '0') FROM (SELECT cmin, xmax FROM %s WHERE %s LIMIT 100) r`,
		t.Outbox.Table.SQL(), t.Outbox.BacklogSQL(*t.Info)))
	if postgres.IsAnswer(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("examine the pending rows: %w", err)
	}

	m.types.matched = string(result.Rows[0][0]) == "t"
	return nil
}

// HabitStore keeps the habit in walrelay_state up to date. A nil one stores nothing.
type HabitStore struct {
	table  Table
	habit  *habit
	stored state.Habit
}

// Store writes at most twice in the life of a table. If the row is locked, a later call does it.
func (h *HabitStore) Store(ctx context.Context, conn *pgx.Conn) error {
	if h == nil || h.habit.get() == h.stored {
		return nil
	}

	known := h.habit.get()
	err := state.HabitOf(h.table.Deps.Outbox).Write(ctx, conn, *h.table.Info, known)
	if errors.Is(err, state.ErrLocked) {
		return nil
	}
	if err != nil {
		return err
	}
	h.stored = known
	return nil
}
