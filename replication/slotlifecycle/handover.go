package slotlifecycle

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// This file holds the change from polling to streaming. doc.go describes its steps.

// copyLimit bounds the pending rows that are published from the table just before streaming starts.
// With more, the relay returns to polling.
const copyLimit = 50_000

// CheckCrashes returns a *postgres.ModeError if the stream must still wait after repeated crashes. It is for a relay that polls.
func (ctl *Controller) CheckCrashes(ctx context.Context) error {
	if ctl.Crashes.waitError() == nil {
		return nil
	}
	return withSlot(ctx, ctl.slots, func(_ *pgx.Conn, info table.Info, status slot.Status) error {
		ctl.Crashes.observeSlot(status, info)
		return ctl.Crashes.waitError()
	})
}

// Prepare makes the slot ready for the switch from polling to streaming: it creates the slot if
// necessary and waits for running write transactions. It runs concurrently with a polling session,
// on its own connections, and does not take the advisory lock.
func (ctl *Controller) Prepare(ctx context.Context) (err error) {
	sql, err := postgres.Connect(ctx, ctl.deps.Outbox.Database, 0)
	if err != nil {
		return err
	}
	defer sql.Close(context.WithoutCancel(ctx))

	info, err := ctl.Inspect(ctx, sql)
	if err != nil {
		return err
	}

	repl, err := ctl.provisioner.connect(ctx)
	if err != nil {
		return err
	}
	defer postgres.Close(repl)

	status, err := ctl.slots.Find(ctx, sql)
	if err != nil {
		return err
	}

	if err := slot.CheckStandbys(status); err != nil {
		return err
	}

	if status.Usable(info) && status.Unfinished() {
		return fmt.Errorf("slot %q is still being created by pid %d, which waits for running write transactions", ctl.deps.Outbox.Names.Slot(), status.ActivePID)
	}

	record, _, err := ctl.detector.detect(ctx, sql, info, status, state.Polling)
	if err != nil {
		return err
	}

	status, err = ctl.Guard.dropIfReplaceable(ctx, sql, info, status)
	if err != nil {
		return err
	}
	if status.Slot {
		if err := ctl.slots.CheckSlot(ctx, sql, status, info.Database); err != nil {
			return err
		}
	}

	if err := ctl.publication.prepare(ctx, sql, info, status, &record); err != nil {
		return err
	}

	if !status.Slot {
		ctl.polled.stop()
		ctl.polled.start(status.Current)
		if err := ctl.polled.claim(ctx, sql, info.TableOID, status.Current); err != nil {
			return err
		}
		if err := ctl.provisioner.create(ctx, sql, repl, info, nil); err != nil {
			return err
		}
	}

	if record.Slot == "" {
		if err := ctl.provisioner.recordFirstSlot(ctx, sql, info, record); err != nil {
			return err
		}
	}

	// The wait covers only the slot as it is now. If someone replaces or advances it meanwhile, the
	// session finds another position, and the handover begins again.
	status, err = ctl.slots.Status(ctx, sql)
	if err != nil {
		return err
	}

	if err := ctl.slots.AwaitWriters(ctx, sql); err != nil {
		return err
	}

	ctl.provisioner.prepared = status.ConfirmedFlush
	return nil
}

// Inherit records the rows that earlier sessions have published, before a copying session settles them
// outside the stream. It must precede the first row that the session publishes from the table.
func (s *Start) Inherit(ctx context.Context, published []checkpoint.Pending) error {
	if !s.copying {
		return nil
	}

	if err := s.polled.claim(ctx, s.sql, s.info.TableOID, 0); err != nil {
		return err
	}
	return s.polled.store(ctx, s.sql, published)
}

// PendingRows returns, in order, the ids of the rows that a copying session must publish from the table.
// It calls verifyLock during a long search.
func (s *Start) PendingRows(ctx context.Context, verifyLock func(context.Context) error) (rows []string, err error) {
	if err := s.outbox.RaiseFloor(ctx, s.sql, s.info, verifyLock); err != nil {
		return nil, err
	}

	unsorted, err := s.outbox.HasUnsortedRows(ctx, s.sql, s.info) // only polling sorts those without a statement timeout
	if err != nil {
		return nil, err
	}

	if !unsorted {
		s.snapshot, rows, err = s.snapshotPending(ctx)
		if err != nil {
			return nil, err
		}
	}

	if unsorted || len(rows) > copyLimit {
		s.provisioner.prepared = 0
		return nil, errors.Join(ErrNeedsPolling, s.writeState(ctx, state.State{Phase: state.Polling}))
	}

	return rows, nil
}

const snapshotSQL = "/* walrelay:snapshot */ SELECT pg_current_snapshot()::text"

// snapshotPending takes the MVCC snapshot that divides the rows between polling and streaming. It
// returns it with the ids of the rows that are pending in it.
func (s *Start) snapshotPending(ctx context.Context) (snapshot string, rows []string, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	err = pgx.BeginTxFunc(ctx, s.sql, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, func(tx pgx.Tx) error {
		if err := tx.QueryRow(ctx, snapshotSQL).Scan(&snapshot); err != nil {
			return err
		}
		rows, err = s.outbox.FirstIDs(ctx, tx.Conn(), s.info, s.outbox.PendingAboveFloorSQL(s.info), copyLimit+1)
		return err
	})
	if err != nil {
		return "", nil, fmt.Errorf("take a snapshot of the table: %w", err)
	}

	return snapshot, rows, nil
}

// Copied records that the result of PendingRows is published and settled, which completes the handover.
func (s *Start) Copied(ctx context.Context, rows int) error {
	at, err := insertLSN(ctx, s.sql)
	if err != nil {
		return err
	}

	if err := s.writeState(ctx, state.State{Phase: state.Streaming, Snapshot: s.snapshot, Until: at}); err != nil {
		return err
	}

	s.polled.handOver(s.snapshot)
	s.log.Info("handover complete: streaming from the slot", "slot", s.outbox.Names.Slot(), "rows_copied", rows, "snapshot", s.snapshot, "lsn", at.String())
	return nil
}

// insertLSN returns the server's current WAL insert position.
func insertLSN(ctx context.Context, sql *pgx.Conn) (at pglogrepl.LSN, err error) {
	if err := postgres.Prepared(ctx, sql, "/* walrelay:insert-lsn */ SELECT pg_current_wal_insert_lsn()").Scan(&at); err != nil {
		return 0, fmt.Errorf("read the WAL insert position: %w", err)
	}
	return at, nil
}
