package slotlifecycle

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Watcher checks the slot of a running stream and keeps its record. One goroutine uses it at a time.
type Watcher struct {
	lifecycle *Controller
	session   delivery.Session
	info      table.Info
	record    state.SlotRecord
	warned    time.Time // when Record last reported a lock

	// With RELAY_AFTER_PUBLISH=keep, these advance record.Horizon.
	gap    state.Gap          // the last one when the session started
	sample state.Transactions // taken before the last Status
	next   nextHorizon
}

// Limit returns the highest LSN that the last Record covers. If the slot is ever found past it,
// someone else has moved it.
func (w *Watcher) Limit() pglogrepl.LSN { return w.record.Limit }

// Record stores that the slot may advance to lsn. If the record is locked, it only warns and leaves
// Limit unchanged: publishing continues, but the slot does not advance.
func (w *Watcher) Record(ctx context.Context, conn *pgx.Conn, lsn pglogrepl.LSN) (err error) {
	ctl := w.lifecycle
	r := w.record
	r.Slot = ctl.outbox.Names.Slot()
	r.Confirmed = max(lsn, r.Confirmed)
	r.DeletedAt = ctl.deletedAt.Load()

	if !w.awaitsRecovery() {
		r.Horizon = w.next.advance(r.Horizon, lsn)
	}

	switch deadLetters, _ := ctl.deps.DeadLetters.Buffer.Enabled(); {
	case w.session.HasState:
		r.Limit, err = state.SlotOf(ctl.outbox).Write(ctx, conn, w.info, r)
	case ctl.deps.Guarantee.Transactional() || deadLetters:
		// Note the LSN in the WAL instead. In at-least-once that keeps a replayed row from being
		// dead-lettered after newer events of its key. An LSN that passes no row needs no note.
		r.Limit = math.MaxUint64
		err = ctl.slots.Note(ctx, conn, lsn)
	default:
		r.Limit = 0
	}

	if errors.Is(err, state.ErrLocked) {
		if time.Since(w.warned) > time.Minute {
			w.warned = time.Now()
			ctl.log.Warn("walrelay_state is locked: publishing continues, but the slot retains WAL until the lock is released",
				"slot", r.Slot, "remedy", "end the transaction that has locked walrelay_state")
		}
		return nil
	}

	if err == nil {
		w.record = r
	}

	return err
}

// Status reads the state of the slot and the publication.
func (w *Watcher) Status(ctx context.Context, conn *pgx.Conn) (status slot.Status, err error) {
	if !w.lifecycle.settles() && w.session.HasState {
		w.sample, err = state.ReadTransactions(ctx, conn)
		if err != nil {
			return status, err
		}
	}

	status, err = w.lifecycle.slots.Status(ctx, conn)
	if err == nil {
		w.lifecycle.lastStatus.Store(&status)
	}
	return status, err
}

// CheckPublication returns an error, and reports the gap, if the stream may have omitted rows since the
// last check. If it may still be omitting them, CheckPublication first calls distrust.
func (w *Watcher) CheckPublication(ctx context.Context, conn *pgx.Conn, status slot.Status, distrust func()) error {
	ctl := w.lifecycle
	ctl.reportUnlogged(status.UnloggedPartitions)

	if err := ctl.slots.CheckPublication(ctx, conn, status, w.info); err != nil {
		distrust()
		if removed := ctl.tableRemoved; status.Omits() && (removed == nil || !removed()) {
			_, gapErr := ctl.openGap(ctx, conn, w.info, publicationGap(w.record, status))
			err = errors.Join(err, gapErr)
		}
		return err
	}

	gap, err := ctl.comparePublication(ctx, conn, w.info, status, &w.record)
	if err == nil && gap.Open {
		return errPublicationGap
	}
	if err == nil {
		w.next.observe(w.sample)
	}

	return err
}

// CheckRetention is the disk guard of a stream that has settled all rows before an LSN. If the stream has
// caught up, it reports the transaction that retains the WAL, once each time the limit is crossed.
func (w *Watcher) CheckRetention(ctx context.Context, conn *pgx.Conn, status slot.Status, settled pglogrepl.LSN) error {
	ctl := w.lifecycle
	ctl.settledLSN.Store(uint64(min(status.Current, max(w.record.Confirmed, settled)))) // the stream may have advanced since status was read

	if ctl.decide(status).retention == warnOfWriter && !ctl.warnedRetention.Load() {
		ctl.warnedRetention.Store(true)
		cause, remedy := slot.ExplainRetention(ctx, conn)
		ctl.log.Warn("the database's disk is at risk: "+ctl.slots.OverLimit(status), "wal_status", status.WALStatus, "reason", cause, "remedy", remedy)
	}

	if err := ctl.checkLimit(status); err != nil {
		return err
	}

	if status.SafeWALSize < 0 && status.WALStatus != "" && status.WALStatus != "lost" && !ctl.warnedUnlimited.Load() {
		ctl.warnedUnlimited.Store(true)
		ctl.log.Warn("the server retains WAL for this slot without a limit: while no relay runs, it can fill the disk", "remedy", postgres.WALKeepSizeAdvice)
	}

	return nil
}

// End records that the stream has ended, with all rows before an LSN settled.
func (w *Watcher) End(settled pglogrepl.LSN) {
	w.lifecycle.last = lastStream{streamed: true, settled: settled, record: w.record}
}
