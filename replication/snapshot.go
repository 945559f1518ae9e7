package replication

import (
	"context"

	"walrelay/checkpoint"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
)

// The initial snapshot publishes existing rows that RELAY_AFTER_PUBLISH=keep cannot mark. The ids
// of the rows visible in one MVCC snapshot are stored in walrelay_state, and those rows are
// published from the table. The stream delivers the rest.

// createSlotForSnapshot creates the slot and stores the ids of the existing rows.
func (x *startup) createSlotForSnapshot(ctx context.Context, w slot.Status) error {
	if err := x.source.preparePublication(ctx, x.sql, x.info, w, &x.record); err != nil {
		return err
	}
	if err := x.source.stateTable.RequestSnapshot(ctx, x.sql, x.info, x.outbox.Names.Slot()); err != nil {
		return err
	}
	if err := x.source.slots.Create(ctx, x.sql, x.repl, x.info, "NOEXPORT_SNAPSHOT", "nothing"); err != nil {
		return err
	}
	x.log.Info("slot created", "slot", x.outbox.Names.Slot())
	return x.takeSnapshot(ctx)
}

// startWithExistingSlot handles a first start that finds a slot. It takes an initial snapshot only
// if an interrupted createSlotForSnapshot left that slot. Any other slot is assumed to come from a
// previous reader, such as Debezium, that has published the existing rows.
func (x *startup) startWithExistingSlot(ctx context.Context) error {
	snapshot, err := x.source.stateTable.SnapshotRequested(ctx, x.sql, x.outbox.Names.Slot())
	if snapshot {
		snapshot, _, err = x.source.existingRows.Unknown(ctx, x.sql, x.info, false) // RELAY_EXISTING_ROWS may have changed since
	}
	switch {
	case err != nil:
		return err
	case snapshot:
		return x.takeSnapshot(ctx)
	}
	x.log.Info("the slot already exists: rows before its position are not published", "slot", x.outbox.Names.Slot())
	return x.writeState(ctx, state.State{Phase: state.Streaming})
}

func (x *startup) takeSnapshot(ctx context.Context) error {
	if err := x.source.slots.AwaitWriters(ctx, x.sql); err != nil {
		return err
	}
	x.source.setPhase(PhaseCopying)
	x.log.Info("listing the rows of the initial snapshot", "table", x.outbox.Table.String())
	stored, err := x.source.stateTable.TakeSnapshot(ctx, x.repl, x.info)
	if err == nil {
		x.stored = stored.Replacing(x.stored)
	}
	return err
}

// pollInsteadOfSnapshot handles a change from keep to mark or delete during the initial snapshot.
// Its remaining rows are pending and older than those in the slot, so polling publishes them.
func (x *startup) pollInsteadOfSnapshot(ctx context.Context) error {
	x.log.Warn("RELAY_AFTER_PUBLISH changed during the initial snapshot: publishing all pending rows, including any that the snapshot has already published")
	if err := x.writeState(ctx, state.State{Phase: state.Polling}); err != nil {
		return err
	}
	if err := x.source.stateTable.CancelSnapshot(ctx, x.sql); err != nil {
		return err
	}
	return errNeedsPolling
}

// removeFromSnapshot removes published rows from the initial snapshot's remaining ids. The previous
// session may have ended after Kafka committed them, but before it recorded that.
func (x *startup) removeFromSnapshot(ctx context.Context, published []checkpoint.Pending) error {
	chunk, err := x.store.NextSnapshotChunk(ctx, x.sql, x.info)
	if chunk == nil {
		return err
	}
	return chunk.Remove(ctx, x.sql, published)
}

// NextSnapshotChunk returns the next rows of the initial snapshot, or nil if none remain. A snapshot
// can take long, so a pending operator request interrupts it with an error.
func (o *Opening) NextSnapshotChunk(ctx context.Context) (*state.SnapshotChunk, error) {
	x := o.startup
	if x.source.settles() { // polling publishes the existing rows
		return nil, nil
	}
	chunk, err := x.store.NextSnapshotChunk(ctx, x.sql, x.info)
	if chunk != nil && x.notified {
		return nil, delivery.ErrOperatorRequest
	}
	return chunk, err
}
