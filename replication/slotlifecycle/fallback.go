package slotlifecycle

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// This file holds the change from streaming to polling.

// CanResume reports whether a stream can continue without polling first: the slot is usable, and no
// open gap awaits recovery from the table.
func (ctl *Controller) CanResume(ctx context.Context, sql *pgx.Conn) (bool, error) {
	status, err := ctl.slots.Status(ctx, sql)
	usable := status.Slot && !status.Lost()
	if err != nil {
		return usable, err
	}
	if !usable || !ctl.Deletes.showsPublished() {
		return usable, nil
	}
	_, gap, err := state.SlotOf(ctl.deps.Outbox).Read(ctx, sql)
	return !gap.Open, err
}

// BeginPolling checks for a WAL gap and starts to record the published rows, so that a later stream
// can skip them. conn holds the advisory lock, and phase is the one stored in walrelay_state.
// streamed lists rows that the last stream of this process has published.
func (ctl *Controller) BeginPolling(ctx context.Context, conn *pgx.Conn, info table.Info, phase state.Phase, streamed []checkpoint.Pending) error {
	status, err := ctl.slots.Status(ctx, conn)
	if err != nil {
		return err
	}

	ctl.Skipper.observePublication(status)
	ctl.polled.setGeneration(info)
	if _, _, err := ctl.detector.detect(ctx, conn, info, status, phase); err != nil {
		return err
	}

	if !status.Usable(info) {
		ctl.polled.target.Store(nil) // no slot will replay these rows
		return ctl.polled.claim(ctx, conn, info.TableOID, 0)
	}

	var from pglogrepl.LSN
	if phase == state.Streaming { // the slot may have collected rows since the last stream ended
		from, err = ctl.firstUnpublished(ctx, conn, info, status)
		if err != nil {
			return err
		}
		ctl.polled.endStream(status.Current)
	}

	if err := ctl.polled.claim(ctx, conn, info.TableOID, from); err != nil {
		return err
	}

	ctl.polled.start(from)
	for _, p := range streamed {
		ctl.polled.add(p.Row)
	}

	return nil
}

// firstUnpublished returns an LSN after every commit that a stream or an earlier handover has
// published. Without stored progress, that is the end of the WAL.
func (ctl *Controller) firstUnpublished(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (pglogrepl.LSN, error) {
	progress, err := state.ProgressOf(ctl.deps.Outbox).Read(ctx, sql, info, ctl.StreamName())
	if err != nil {
		return status.Current, err
	}
	if !progress.Process.RecordsSlot() {
		return status.Current, nil
	}
	stored, err := state.PhaseOf(ctl.deps.Outbox).Read(ctx, sql, info)
	return min(status.Current, max(status.ConfirmedFlush, stored.Until, max(progress.Settled.LSN, progress.Published.LSN)+1)), err
}
