package slotlifecycle

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/timing"
	"walrelay/postgres/leader"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// This file holds the change from streaming to polling.

const (
	lockTimeout = 10 * time.Second // for the previous session to release the advisory lock
	lockPoll    = 100 * time.Millisecond
)

// MustWait returns why the relay should retry streaming instead of polling, or "". It waits only for
// an intact slot. Polling would publish newer events before those whose rows were deleted, and would not
// wait for standbys. With an error, the reason is the one that was known before.
func (ctl *Controller) MustWait(ctx context.Context) (why string, err error) {
	err = ctl.withSlot(ctx, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		if !status.Usable(info) || !status.Publishes() || len(status.MissingColumns) > 0 {
			return nil
		}

		if err := ctl.slots.Owner().Verify(ctx, sql, ctl.outbox.Names.Slot()); err != nil {
			return ignoreForeign(err)
		}

		// If walrelay_state is unreadable, rely on the deletes that this process has seen. Polling
		// by mistake does not drop the slot, so its events can still be streamed later.
		_ = ctl.recallDeletes(ctx, sql)
		why = ctl.guardInputs(status).whyNotPoll()
		return nil
	})
	if err != nil {
		why = ctl.guardInputs(*ctl.lastStatus.Load()).whyNotPoll()
	}
	return why, err
}

// Abandon switches the table to polling, drops the slot and reports the gap, if the disk guard still demands
// that. It does not wait for Kafka, because the server's disk is at risk. It does nothing if another relay
// has become leader.
func (ctl *Controller) Abandon(ctx context.Context) error {
	return ctl.withSlot(ctx, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		for deadline := time.Now().Add(lockTimeout); ; {
			won, err := leader.New(sql.PgConn(), info.TableOID, ctl.outbox.Shard).TryAcquire(ctx)
			if won {
				break
			}
			if err != nil {
				return err
			}
			if time.Now().After(deadline) {
				return nil
			}

			if err := timing.Sleep(ctx, lockPoll); err != nil {
				return err
			}
		}

		if drop, err := ctl.confirmDrop(ctx, sql, info, status); !drop {
			return err
		}
		if err := state.PhaseOf(ctl.outbox).Write(ctx, sql.PgConn(), info, state.State{Phase: state.Polling}); err != nil {
			return err
		}
		return ctl.discard(ctx, sql, info, status)
	})
}

// CanResume reports whether a stream can continue without polling first: the slot is usable, and no
// open gap awaits recovery from the table.
func (ctl *Controller) CanResume(ctx context.Context, sql *pgx.Conn) (bool, error) {
	status, err := ctl.slots.Status(ctx, sql)
	usable := status.Slot && !status.Lost()
	if err != nil {
		return usable, err
	}
	if !usable || !ctl.settles() {
		return usable, nil
	}
	_, gap, err := state.SlotOf(ctl.outbox).Read(ctx, sql)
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

	ctl.observePublication(status)
	ctl.polled.setGeneration(info)
	if _, _, err := ctl.detectGap(ctx, conn, info, status, phase); err != nil {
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
	progress, err := state.ProgressOf(ctl.outbox).Read(ctx, sql, info, ctl.StreamName())
	if err != nil {
		return status.Current, err
	}
	if !progress.Process.RecordsSlot() {
		return status.Current, nil
	}
	stored, err := state.PhaseOf(ctl.outbox).Read(ctx, sql, info)
	return min(status.Current, max(status.ConfirmedFlush, stored.Until, max(progress.Settled.LSN, progress.Published.LSN)+1)), err
}
