package replication

import (
	"context"

	"walrelay/checkpoint"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
)

// afterPublish is what differs in a streaming session between the values of RELAY_AFTER_PUBLISH.
type afterPublish interface {
	settles() bool // the table shows which rows are published
	deletes() bool // published rows are removed

	// These prepare the slot, with and without walrelay_state.
	ensureSlot(context.Context, *startup, slot.Status) error
	createSlotWithoutState(context.Context, *startup, slot.Status) error

	// nextSnapshotChunk returns unpublished rows of the initial snapshot, or nil if there are none.
	nextSnapshotChunk(context.Context, *startup) (*state.SnapshotChunk, error)

	settleListed(context.Context, *startup, []checkpoint.Pending) (locked []checkpoint.Pending, err error)
}

func newAfterPublish(setting checkpoint.AfterPublish) afterPublish {
	if setting == checkpoint.Keep {
		return keepRows{}
	}
	return settleRows{remove: setting == checkpoint.Delete}
}

// settleRows marks or deletes published rows. If the slot is lost, the table therefore still shows
// which rows remain to be published.
type settleRows struct{ remove bool }

func (settleRows) settles() bool   { return true }
func (a settleRows) deletes() bool { return a.remove }

func (settleRows) ensureSlot(ctx context.Context, x *startup, w slot.Status) error {
	return x.ensureSlotForSettling(ctx, w)
}

func (settleRows) createSlotWithoutState(ctx context.Context, x *startup, w slot.Status) error {
	return x.create(ctx, w)
}

// nextSnapshotChunk returns nil, because existing rows are published by polling instead.
func (settleRows) nextSnapshotChunk(context.Context, *startup) (*state.SnapshotChunk, error) {
	return nil, nil
}

func (settleRows) settleListed(ctx context.Context, x *startup, rows []checkpoint.Pending) ([]checkpoint.Pending, error) {
	return x.settleList(ctx, rows)
}

// keepRows leaves streamed rows unchanged, so only the slot shows which rows are published.
type keepRows struct{}

func (keepRows) settles() bool { return false }
func (keepRows) deletes() bool { return false }

func (keepRows) ensureSlot(ctx context.Context, x *startup, w slot.Status) error {
	return x.ensureSlotForKeep(ctx, w)
}

func (keepRows) createSlotWithoutState(ctx context.Context, x *startup, w slot.Status) (err error) {
	if x.shared.Storage.Persistent() && !w.Publication { // if the publication exists, a relay may have run before and lost its slot
		_, x.source.setup.skipExisting, err = x.source.existingRows.Unknown(ctx, x.sql, x.info, false)
		if err != nil {
			return err
		}
	}
	return x.create(ctx, w)
}

func (keepRows) nextSnapshotChunk(ctx context.Context, x *startup) (*state.SnapshotChunk, error) {
	return x.store.NextSnapshotChunk(ctx, x.sql, x.info)
}

func (keepRows) settleListed(ctx context.Context, x *startup, rows []checkpoint.Pending) ([]checkpoint.Pending, error) {
	return nil, x.removeFromSnapshot(ctx, rows)
}
