package slotlifecycle

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Watcher checks the slot of a running stream and keeps its record. One goroutine uses it at a time.
type Watcher struct {
	slots       *slot.Manager
	deps        *delivery.Deps
	publication *publication
	guard       *DiskGuard
	gaps        *Gaps
	deletes     *Deletes
	lastKnown   *LastKnown
	polled      *Polled

	session delivery.Session
	info    table.Info
	record  state.SlotRecord
	logged  logonce.Messages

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
	r := w.record
	r.Slot = w.slots.Names.Slot()
	r.Confirmed = max(lsn, r.Confirmed)
	r.DeletedAt = w.deletes.seenAt.Load()

	if !w.awaitsRecovery() {
		r.Horizon = w.next.advance(r.Horizon, lsn)
	}

	switch deadLetters, _ := w.deps.DeadLetters.Buffer.Enabled(); {
	case w.session.HasState:
		r.Limit, err = state.SlotOf(w.deps.Outbox).Write(ctx, conn, w.info, r)
	case w.deps.Guarantee.Transactional() || deadLetters:
		// Note the LSN in the WAL instead. In at-least-once that keeps a replayed row from being
		// dead-lettered after newer events of its key. An LSN that passes no row needs no note.
		r.Limit = math.MaxUint64
		err = w.slots.Note(ctx, conn, lsn)
	default:
		r.Limit = 0
	}

	if errors.Is(err, state.ErrLocked) {
		if w.logged.Due("locked", time.Minute) {
			w.deps.Log.Warn("walrelay_state is locked: publishing continues, but the slot retains WAL until the lock is released",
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
	if !w.deletes.showsPublished() && w.session.HasState {
		w.sample, err = state.ReadTransactions(ctx, conn)
		if err != nil {
			return status, err
		}
	}

	status, err = w.slots.Status(ctx, conn)
	if err == nil {
		w.lastKnown.status.Store(&status)
	}
	return status, err
}

// CheckPublication returns an error if the session must end because of the publication; see publication.check.
func (w *Watcher) CheckPublication(ctx context.Context, conn *pgx.Conn, status slot.Status, distrust func()) error {
	if err := w.publication.check(ctx, conn, w.info, status, &w.record, distrust); err != nil {
		return err
	}
	w.next.observe(w.sample)
	return nil
}

// CheckRetention runs the disk guard for a stream that has settled all rows before an LSN.
func (w *Watcher) CheckRetention(ctx context.Context, conn *pgx.Conn, status slot.Status, settled pglogrepl.LSN) error {
	return w.guard.checkStream(ctx, conn, status, max(w.record.Confirmed, settled))
}

// End records that the stream has ended, with all rows before an LSN settled.
func (w *Watcher) End(settled pglogrepl.LSN) {
	w.lastKnown.stream = lastStream{streamed: true, settled: settled, record: w.record}
}

// StoreDeletes stores the first observed delete at once. Record would do so only when the slot can
// advance, which one unacknowledged event prevents.
func (w *Watcher) StoreDeletes(ctx context.Context, conn *pgx.Conn) error {
	if w.record.DeletedAt != 0 || w.deletes.seenAt.Load() == 0 || !w.session.HasState {
		return nil
	}
	return w.Record(ctx, conn, w.record.Confirmed)
}

// StoreStreamed adds streamed rows to the stored record, before the relay deletes them ahead of its stored progress. If it polled
// next, the slot would replay them like polled rows. A full record omits them, which can only cause duplicates.
func (w *Watcher) StoreStreamed(ctx context.Context, conn *pgx.Conn, rows []checkpoint.Row) error {
	if len(rows) == 0 || !w.polled.stores(w.info) {
		return nil
	}
	_, err := state.PolledOf(w.deps.Outbox).Add(ctx, conn, w.info.TableOID, rows, w.record.Confirmed)
	return err
}

// awaitsRecovery reports whether the stream has continued past missed rows, which the horizon must not pass.
func (w *Watcher) awaitsRecovery() bool {
	own := w.gaps.Last()
	return w.gap.Unrecovered() || own != nil && own.At.After(w.gap.At) && own.Unrecovered()
}
