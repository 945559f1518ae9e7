package slotlifecycle

import (
	"context"

	"walrelay/checkpoint"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
)

// The initial snapshot publishes existing rows that RELAY_AFTER_PUBLISH=keep cannot mark. The ids
// of the rows visible in one MVCC snapshot are stored in walrelay_state, and those rows are
// published from the table. The stream delivers the rest.

// takeSnapshot creates the slot if it is missing, and stores the ids of the existing rows.
func (s *Start) takeSnapshot(ctx context.Context, status slot.Status) error {
	if !status.Slot {
		if err := s.createSlotForSnapshot(ctx, status); err != nil {
			return err
		}
	}

	if err := s.slots.AwaitWriters(ctx, s.sql); err != nil {
		return err
	}

	s.onSnapshot()
	s.log.Info("listing the rows of the initial snapshot", "table", s.outbox.Table.String())

	stored, err := state.SnapshotOf(s.outbox).Take(ctx, s.repl, s.info)
	if err == nil {
		s.stored = stored.Replacing(s.stored)
	}

	return err
}

// createSlotForSnapshot first records the slot's purpose, for resumesSnapshot.
func (s *Start) createSlotForSnapshot(ctx context.Context, status slot.Status) error {
	if err := s.publication.prepare(ctx, s.sql, s.info, status, &s.record); err != nil {
		return err
	}
	if err := state.SnapshotOf(s.outbox).Request(ctx, s.sql, s.info, s.outbox.Names.Slot()); err != nil {
		return err
	}
	return s.provisioner.create(ctx, s.sql, s.repl, s.info, nil)
}

// resumesSnapshot reports whether a first start that finds a slot takes an initial snapshot. It does so
// only if an interrupted takeSnapshot left that slot. Any other slot is assumed to come from a previous
// reader, such as Debezium, that has published the existing rows.
func (s *Start) resumesSnapshot(ctx context.Context) (bool, error) {
	snapshot, err := state.SnapshotOf(s.outbox).Requested(ctx, s.sql, s.outbox.Names.Slot())
	if snapshot {
		snapshot, _, err = s.existingRows.Unknown(ctx, s.sql, s.info, false) // RELAY_EXISTING_ROWS may have changed since
	}
	if err == nil && !snapshot {
		s.log.Info("the slot already exists: rows before its position are not published", "slot", s.outbox.Names.Slot())
	}
	return snapshot, err
}

// cancelSnapshot handles a change from keep to mark or delete during the initial snapshot. The phase
// must already be Polling.
func (s *Start) cancelSnapshot(ctx context.Context) error {
	s.log.Warn("RELAY_AFTER_PUBLISH changed during the initial snapshot: publishing all pending rows, including any that the snapshot has already published")
	if err := state.SnapshotOf(s.outbox).Cancel(ctx, s.sql); err != nil {
		return err
	}
	return ErrNeedsPolling
}

// NextSnapshotChunk returns the next rows of the initial snapshot, or nil if none remain.
func (s *Start) NextSnapshotChunk(ctx context.Context) (*state.SnapshotChunk, error) {
	if s.deletes.showsPublished() || !s.session.HasState { // with mark and delete, polling publishes the existing rows
		return nil, nil
	}
	return state.SnapshotOf(s.outbox).NextChunk(ctx, s.sql, s.info)
}

// RemoveFromSnapshot removes published rows from the initial snapshot's remaining ids. The previous
// session may have ended after Kafka committed them, but before it recorded that.
func (s *Start) RemoveFromSnapshot(ctx context.Context, published []checkpoint.Pending) error {
	chunk, err := s.NextSnapshotChunk(ctx)
	if chunk == nil {
		return err
	}
	return chunk.RemoveInherited(ctx, s.sql, s.info, published)
}
