package slotlifecycle

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// leavingKeep admits every session as one that must mark the rows of keep.
type leavingKeep struct{ delivery.Tables }

func (leavingKeep) Ensure(context.Context, *pgx.Conn, table.Info) (delivery.Admission, error) {
	return delivery.Admission{HasState: true, LeavingKeep: true}, nil
}

// Such a session can only continue an unbroken stream: the table does not show which of its rows are published.
func TestStartWhileLeavingKeep(t *testing.T) {
	for name, c := range map[string]struct {
		phase   state.Phase
		moved   bool // the slot is replaced while no relay runs
		refused bool
	}{
		"intact":       {phase: state.Streaming},
		"gap":          {phase: state.Streaming, moved: true, refused: true},
		"table unread": {phase: state.Copying, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRig(t, "")
				ctx := t.Context()
				session, err := r.memory.Admit(ctx, r.sql, r.info)
				must(t, err)
				r.recordSlot(t, 0)
				must(t, state.PhaseOf(r.deps.Outbox).Write(ctx, r.sql.PgConn(), r.info, state.State{Phase: c.phase}))
				if c.moved {
					r.server.DropSlot(slotName)
					r.server.Noise(1 << 16)
					r.server.Flush()
					r.server.CreateSlot(slotName)
				}

				repl, err := r.provisioner.connect(ctx)
				must(t, err)
				defer postgres.Close(repl)

				_, err = r.Start(ctx, Leader{Session: session, SQL: r.sql, Repl: repl, Info: r.info})
				if refused := errors.As(err, new(*postgres.FatalError)); refused != c.refused || !refused && err != nil {
					t.Errorf("Start: %v; want a refusal: %v", err, c.refused)
				}
				if _, gap, err := state.SlotOf(r.deps.Outbox).Read(ctx, r.sql); err != nil || gap.Unrecovered() != c.moved {
					t.Errorf("the stored gap is %+v (%v); want an unrecovered one: %v", gap, err, c.moved)
				}
			})
		})
	}
}
