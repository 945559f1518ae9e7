package replication

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// The handover from polling to streaming maintains one invariant: every row is either visible in a
// snapshot S and published from the table, or invisible in S and contained in the slot.
//
//	 1. While the table is polled, Prepare creates the slot and waits for all running write
//	    transactions. One of them may have committed before the slot's start and still be invisible,
//	    waiting for a synchronous standby.
//	 2. The poller releases the advisory lock, and the session takes it on its replication connection.
//	 3. The session stores the phase "copying". Opening.Rows takes S and returns its pending rows,
//	    which the caller publishes and settles. After a crash this step repeats with a new S.
//	 4. Opening.Copied stores the phase "streaming", S, and an LSN after every commit visible in S.
//	    The stream skips those commits, except rows deleted before they were polled (overlap.go).

const (
	// copyLimit bounds the pending rows that are published from the table just before streaming
	// starts (step 3 above). With more, the relay returns to polling.
	copyLimit = 50_000
)

// Prepare makes the slot ready for the switch from polling to streaming: it creates the slot if
// necessary and waits for running write transactions. It runs concurrently with a polling session,
// on its own connections, and does not take the advisory lock.
func (s *Source) Prepare(ctx context.Context) (err error) {
	sql, err := postgres.Connect(ctx, s.Outbox.Database, 0)
	if err != nil {
		return err
	}
	defer sql.Close(context.WithoutCancel(ctx))
	v, err := s.inspect(ctx, sql)
	if err != nil {
		return err
	}
	repl, err := s.connectReplication(ctx)
	if err != nil {
		return err
	}
	defer postgres.Close(repl)
	w, err := s.slots.Find(ctx, sql)
	if err != nil {
		return err
	}
	if err := slot.CheckStandbys(w); err != nil {
		return err
	}
	record, _, err := s.detectGap(ctx, sql, v, w, state.Polling)
	if err != nil {
		return err
	}
	w, err = s.discardIfReplaceable(ctx, sql, v, w)
	if err != nil {
		return err
	}
	if w.Slot {
		if err := s.slots.CheckSlot(ctx, sql, w, v.Database); err != nil {
			return err
		}
	}
	if err := s.preparePublication(ctx, sql, v, w, &record); err != nil {
		return err
	}
	if !w.Slot {
		s.polled.stop()
		s.polled.start(w.Current)
		if err := s.claimPolling(ctx, sql, v.TableOID, w.Current); err != nil {
			return err
		}
		if err := s.slots.Create(ctx, sql, repl, v, "NOEXPORT_SNAPSHOT", "nothing"); err != nil {
			return err
		}
		s.Shared.Log.Info("slot created", "slot", s.Outbox.Names.Slot())
	}
	if record.Slot == "" {
		if err := s.recordFirstSlot(ctx, sql, v, record); err != nil {
			return err
		}
	}
	if err := s.slots.AwaitWriters(ctx, sql); err != nil {
		return err
	}
	w, err = s.slots.Status(ctx, sql)
	if err == nil {
		s.setup.prepared = w.ConfirmedFlush
	}
	return err
}

// recordFirstSlot stores the position of a slot that has never streamed. It already collects events,
// so losing it before the first stream is a WAL gap too.
func (s *Source) recordFirstSlot(ctx context.Context, sql *pgx.Conn, v table.Info, r state.SlotRecord) error {
	w, err := s.slots.Status(ctx, sql)
	if err != nil || !w.Slot {
		return err
	}
	r.Slot, r.Confirmed = s.Outbox.Names.Slot(), w.ConfirmedFlush
	_, err = s.stateTable.WriteSlot(ctx, sql, v, r)
	if errors.Is(err, state.ErrLocked) {
		return nil // the first stream stores it
	}
	return err
}

// insertLSN returns the server's current WAL insert position.
func insertLSN(ctx context.Context, sql *pgx.Conn) (at pglogrepl.LSN, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	if err := sql.QueryRow(ctx, "/* walrelay:insert-lsn */ SELECT pg_current_wal_insert_lsn()").Scan(&at); err != nil {
		return 0, fmt.Errorf("read the WAL insert position: %w", err)
	}
	return at, nil
}

// snapshotPending takes the MVCC snapshot that divides the rows between polling and streaming. It
// returns it with the ids of the rows that are pending in it.
func (x *startup) snapshotPending(ctx context.Context) (snapshot string, rows []string, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()
	err = pgx.BeginTxFunc(ctx, x.sql, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, "/* walrelay:snapshot */ SELECT pg_current_snapshot()::text").Scan(&snapshot); err != nil {
			return err
		}
		rows, err = x.outbox.FirstIDs(ctx, tx.Conn(), x.info, x.outbox.PendingAboveFloorSQL(x.info), copyLimit+1)
		return err
	})
	if err != nil {
		return "", nil, fmt.Errorf("take a snapshot of the table: %w", err)
	}
	return snapshot, rows, nil
}

// Forget discards what this process remembers of its last stream. That is obsolete once the table
// has been polled.
func (s *Source) Forget() {
	s.last.tracker, s.last.list, s.next.missed, s.last.streamed = nil, nil, nil, false
}

// Unsettled returns the rows that the last session published but did not settle. Their XIDs let the
// settler wait for a commit to become visible. After a server restart the XIDs are cleared, because
// those commits may have been lost.
//
// In at-least-once it returns no rows if the server may have lost the updates of earlier ones.
// Polling publishes those again, and the newer events of their keys must follow them.
func (s *Source) Unsettled(ctx context.Context, sql *pgx.Conn) ([]checkpoint.Pending, error) {
	if s.last.tracker == nil || !s.settles() {
		return nil, nil
	}
	started, _, err := postgres.StartTimeAndLSN(ctx, sql)
	if err != nil {
		return nil, err
	}
	if !started.Equal(s.last.serverStarted) && !s.Shared.Guarantee.Transactional() && !s.Stateless() {
		if lost, err := s.progressLost(ctx, sql); err != nil || lost {
			return nil, err
		}
	}
	rows := slices.DeleteFunc(s.last.tracker.Pending(nil, s.last.tracker.Capacity()), func(p checkpoint.Pending) bool { return p.Parked })
	for i := range rows {
		if !started.Equal(s.last.serverStarted) {
			rows[i].XID = 0
		}
	}
	return rows, nil
}

// firstUnpublished returns an LSN after every commit that a stream or an earlier handover has
// published. Without stored progress, that is the end of the WAL.
func (s *Source) firstUnpublished(ctx context.Context, sql *pgx.Conn, v table.Info, w slot.Status) (pglogrepl.LSN, error) {
	progress, err := s.stateTable.ReadProgress(ctx, sql, v, s.streamName())
	if err != nil || !progress.Process.RecordsSlot() {
		return w.Current, err
	}
	stored, _, err := s.stateTable.ReadState(ctx, sql, v)
	return min(w.Current, max(w.ConfirmedFlush, stored.Until, later(progress.Settled, progress.Published).LSN+1)), err
}

// progressLost reports whether the settled position in walrelay_state is before the last session's.
func (s *Source) progressLost(ctx context.Context, sql *pgx.Conn) (bool, error) {
	v, err := s.Outbox.Describe(ctx, sql)
	if err != nil {
		return false, err
	}
	stored, err := s.stateTable.ReadProgress(ctx, sql, v, s.streamName())
	if err != nil {
		return false, err
	}
	settled, _ := s.last.tracker.SettledPosition()
	return stored.Settled.Before(settled), nil
}

// Stateless reports whether the last session ran without walrelay_state.
func (s *Source) Stateless() bool { return s.stateless }

// Streamed reports whether this process has streamed since the last call of Forget.
func (s *Source) Streamed() bool { return s.last.streamed }

// CanResume reports whether a stream can continue without polling first: the slot is usable, and no
// open gap awaits recovery from the table.
func (s *Source) CanResume(ctx context.Context, sql *pgx.Conn) (bool, error) {
	if usable, err := s.HasUsableSlot(ctx, sql); !usable || err != nil || !s.settles() {
		return usable, err
	}
	_, gap, err := s.stateTable.ReadSlot(ctx, sql)
	return !gap.Open, err
}

// HasUsableSlot reports whether the slot exists and is not invalidated.
func (s *Source) HasUsableSlot(ctx context.Context, sql *pgx.Conn) (exists bool, err error) {
	w, err := s.slots.Status(ctx, sql)
	return w.Slot && w.WALStatus != "lost" && w.Invalidation == "", err
}
