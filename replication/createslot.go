package replication

import (
	"context"
	"errors"
	"fmt"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/state"
)

const (

	// countLimit bounds the cost of counting pending rows. Only messages use the exact number.
	countLimit = 1_000_000
)

// createSlot creates the slot and checks its initial snapshot for pending rows, which it would
// never stream.
func (x *startup) createSlot(ctx context.Context) error {
	if err := x.refuseMessages(ctx); err != nil {
		return err
	}
	run := func(ctx context.Context, q string) ([][]string, error) { return postgres.QuerySimple(ctx, x.repl, q) }
	if _, err := run(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"); err != nil {
		return fmt.Errorf("create slot: %w", err)
	}
	// creating means that the slot must be dropped unless the check below succeeds. That is
	// unnecessary in phase Polling or with an open WAL gap, because the next session then publishes
	// the pending rows from the table anyway.
	x.source.setup.creating = x.stored.Phase != state.Polling && !x.gap.Open
	if err := x.source.slots.Create(ctx, x.sql, x.repl, x.info, "USE_SNAPSHOT", "use"); err != nil {
		return err
	}
	rows, err := x.source.countPending(ctx, x.info, run)
	if err == nil && rows > 0 && !x.source.setup.skipExisting {
		err = x.pendingRowsError(rows)
	}
	if _, cerr := run(ctx, "COMMIT"); err == nil && cerr != nil {
		err = fmt.Errorf("create slot: %w", cerr)
	}
	if err != nil && !x.source.setup.creating {
		return err
	}
	if err != nil {
		// Drop the unused slot, or the next session would assume that it has every pending row.
		return errors.Join(err, x.source.drop(ctx, x.sql, reasonUnchecked))
	}
	x.source.setup.creating = false
	x.log.Info("slot created", "slot", x.outbox.Names.Slot())
	return nil
}

const reasonUnchecked = "it was just created and may lack rows that are already in the table"
