package replication

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/state"
)

// habit is the state.Habit of the table. The stream goroutine sets it, and the settle goroutine stores it.
type habit struct {
	known  atomic.Uint32
	stored state.Habit
	probed bool // probePendingRows has run
}

func (h *habit) get() state.Habit { return state.Habit(h.known.Load()) }

// set never returns to an earlier habit, so FillsIn is final.
func (h *habit) set(to state.Habit) { h.known.Store(uint32(max(to, h.get()))) }

// loadHabit reads what earlier leaders have found out. It must precede the dry run, which resets the cmin of pending rows.
func (su *startup) loadHabit(ctx context.Context) (err error) {
	src := su.source
	if !src.readsCommitted || !su.admission.HasState {
		return nil
	}

	src.habit.stored, err = state.HabitOf(src.deps.Outbox).Read(ctx, su.sql)
	if err != nil {
		return err
	}
	src.habit.set(src.habit.stored)

	if src.habit.get() != state.HabitUnknown || src.habit.probed || !src.settles() {
		return nil
	}
	src.habit.probed = true
	return su.probePendingRows(ctx)
}

// probePendingRows stands in for a comparison of the rows that precede the slot, which are never streamed. A row that was
// the first write of its transaction cannot have been filled in.
func (su *startup) probePendingRows(ctx context.Context) error {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	result, err := postgres.Probe(ctx, su.sql.PgConn(), "SET LOCAL lock_timeout = 100", fmt.Sprintf(`/* walrelay:unchanged-rows */
SELECT bool_and(cmin::text = '0' AND xmax::text = '0') FROM (SELECT cmin, xmax FROM %s WHERE %s LIMIT 100) r`,
		su.outbox.Table.SQL(), su.outbox.BacklogSQL(su.info)))
	if postgres.IsAnswer(err) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("examine the pending rows: %w", err)
	}

	su.source.types.matched = string(result.Rows[0][0]) == "t"
	return nil
}

// noteCaughtUp concludes that the rows are inserted complete. That waits for the end of the first backlog, because
// a later part of it may have been filled in inside savepoints.
func (s *session) noteCaughtUp() {
	current := !s.wire.Behind() || s.feedback.keepaliveLSN == s.feedback.received
	if current && s.source.types.matched && !s.tracker.InTransaction() && s.shutdown.since.IsZero() { // no write may follow the last confirmation
		s.source.habit.set(state.InsertsComplete)
	}
}

// storeHabit writes at most twice in the life of a table. If the row is locked, a later call does it.
func (st *settling) storeHabit(ctx context.Context, conn *pgx.Conn) error {
	h := &st.source.habit
	known := h.get()
	if known == h.stored || !st.admission.HasState {
		return nil
	}

	err := state.HabitOf(st.deps.Outbox).Write(ctx, conn, st.info, known)
	if errors.Is(err, state.ErrLocked) {
		return nil
	}
	if err != nil {
		return err
	}
	h.stored = known
	return nil
}
