package doctor

import (
	"context"
	"errors"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/relay"
)

// firstStream checks how streaming would begin. At the first start, an existing slot may also
// serve other outboxes. Without a slot, the relay may have to take an initial snapshot.
func (d *database) firstStream(ctx context.Context) {
	stored, whyNoState, err := state.For(&d.outbox).ReadState(ctx, d.conn, d.server)
	if err != nil { // supportTables reports the error
		return
	}
	if stored.Phase != state.Unknown {
		d.lostSlot(ctx, stored)
		return
	}
	snapshot := d.outbox.AfterPublish == checkpoint.Keep && d.cfg.Relay.ExistingRows == relay.PublishRows && !d.server.HasPublishedAt
	switch {
	case d.status.Slot && d.status.Member:
		if warning, err := d.slots.CheckShared(ctx, d.conn); err != nil {
			d.fail("shared slot", err.Error())
		} else if warning != "" {
			d.warn("shared slot", warning, do("%s", slot.SharedAdvice))
		}
	case d.status.Slot || !snapshot:
	case whyNoState != "":
		d.warn("snapshot", "the initial snapshot requires a writable walrelay_state", d.migrate(ctx)...)
	default:
		if err := d.outbox.CheckSnapshot(ctx, d.conn, d.server); err != nil {
			text, fix := explain(err)
			d.fail("snapshot", text, fix...)
			return
		}
		d.ok("snapshot", "the relay will publish the existing rows before it streams")
	}
}

// lostSlot fails if the table shows nothing, and the relay has lost its slot and needs an operator
// to decide which rows to publish. The relay may already have recreated the slot.
func (d *database) lostSlot(ctx context.Context, stored state.State) {
	t := state.For(&d.outbox)
	shows, err := t.ReadShows(ctx, d.conn, d.server)
	if stored.Phase == state.Polling || stored.Phase == state.Copying || err == nil && shows != state.ShowsNothing {
		return
	}
	var gap state.Gap
	if err == nil {
		_, gap, err = t.ReadSlot(ctx, d.conn)
	}
	lost := !d.status.Slot || d.status.Lost()
	switch leaving := d.outbox.AfterPublish != checkpoint.Keep; {
	case err != nil:
	case leaving && gap.Unrecovered(): // lastSettings reports that
		return
	case leaving && (lost || gap.Open):
		err = t.UnrecoveredError()
	case gap.Open && gap.LostSlot(), !gap.Open && lost:
		err = relay.CheckLostSlot(ctx, d.conn, d.outbox, d.server, d.cfg.Relay.ExistingRows)
	}
	if fatal, ok := errors.AsType[*postgres.FatalError](err); ok {
		d.fail("lost slot", fatal.Reason, fixSteps(fatal.Remedy)...)
	} else if err != nil {
		d.warn("lost slot", err.Error())
	} else if gap.Unrecovered() || gap.Open {
		d.warn("gap", gap.Summary(), do("stop the relays, and run:"), Step{Shell, "walrelay slot recover"})
	}
}
