package slotlifecycle

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// countLimit bounds the cost of counting pending rows. Only messages use the exact number.
const countLimit = 1_000_000

// createAndStream creates the slot, and the publication if it is missing. It fails if the table has
// pending rows, unless they are to be skipped.
func (s *Start) createAndStream(ctx context.Context, status slot.Status) error {
	if err := s.publication.prepare(ctx, s.sql, s.info, status, &s.record); err != nil {
		return err
	}
	if err := s.outbox.RaiseFloor(ctx, s.sql, s.info, func(ctx context.Context) error { return postgres.Ping(ctx, s.repl) }); err != nil {
		return err
	}
	if err := s.checkNoPending(ctx, s.sql.PgConn()); err != nil { // fail early, because creating a slot can be slow
		return err
	}
	if err := s.refuseMessages(ctx); err != nil {
		return err
	}
	if _, err := postgres.QuerySimple(ctx, s.repl, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"); err != nil {
		return fmt.Errorf("create slot: %w", err)
	}

	s.provisioner.creatingAt = 0
	if s.needsCompleteSlot() && s.session.HasState {
		s.provisioner.creatingAt = status.Current
	}

	if err := s.provisioner.create(ctx, s.sql, s.repl, s.info, s.checkNewSlot); err != nil {
		return err
	}
	if !s.session.HasState {
		return nil
	}

	return s.writeState(ctx, state.State{Phase: state.Streaming})
}

// needsCompleteSlot reports whether a new slot must be dropped unless checkNewSlot succeeds. That is unnecessary in phase
// Polling or with an open WAL gap, because the next session then publishes the pending rows from the table anyway.
func (s *Start) needsCompleteSlot() bool { return s.stored.Phase != state.Polling && !s.gap.Open }

// checkNewSlot checks the slot's initial snapshot for pending rows, which it would never stream, and
// ends the transaction.
func (s *Start) checkNewSlot(ctx context.Context) error {
	err := s.checkNoPending(ctx, s.repl)
	if _, cerr := postgres.QuerySimple(ctx, s.repl, "COMMIT"); err == nil && cerr != nil {
		err = fmt.Errorf("create slot: %w", cerr)
	}
	if err != nil && s.needsCompleteSlot() {
		return errors.Join(err, s.provisioner.dropUnchecked(ctx, s.repl))
	}

	s.provisioner.created()
	return err
}

// checkNoPending fails if conn sees pending rows that are not to be skipped.
func (s *Start) checkNoPending(ctx context.Context, conn *pgconn.PgConn) error {
	rows, err := s.countPending(ctx, conn)
	if err != nil {
		return err
	}
	if rows == 0 || s.provisioner.skipExisting {
		return nil
	}
	return s.pendingRowsError(rows)
}

// countPending counts up to countLimit pending rows in the snapshot of conn.
func (s *Start) countPending(ctx context.Context, conn *pgconn.PgConn) (int, error) {
	rows, err := postgres.QuerySimple(ctx, conn, fmt.Sprintf("/* walrelay:unmarked */ SELECT count(*) FROM (SELECT 1 FROM %s WHERE %s LIMIT %d) t",
		s.outbox.Table.SQL(), s.outbox.PendingAboveFloorSQL(s.info), countLimit))
	if postgres.IsPermissionDenied(err) {
		return 0, s.outbox.PrivilegeError("SELECT", err)
	}
	if err != nil {
		return 0, fmt.Errorf("count the unpublished rows of %s: %w", s.outbox.Table, err)
	}

	var n int
	if len(rows) != 1 {
		return 0, fmt.Errorf("count the unpublished rows of %s: the query returned %d rows instead of 1", s.outbox.Table, len(rows))
	}

	if _, err := fmt.Sscan(rows[0][0], &n); err != nil {
		return 0, fmt.Errorf("count the unpublished rows of %s: %w", s.outbox.Table, err)
	}

	return n, nil
}

// pendingRowsError returns the error for n pending rows that a new slot would not stream.
func (s *Start) pendingRowsError(n int) error {
	if s.session.HasState && (s.deletes.showsPublished() || s.info.HasPublishedAt) {
		return ErrNeedsPolling
	}

	settle := "delete the rows that are already on Kafka, " // with RELAY_AFTER_PUBLISH=keep the table may lack published_at
	if marks := s.info.MarkSQL(); marks != "" {
		settle = "mark the rows that are already on Kafka; if all of them are, run" +
			postgres.ShowSQL("UPDATE %s SET %s WHERE %s", s.outbox.Table.SQL(), marks, s.outbox.PendingSQL(s.info))
	}

	remedy := settle + "then start walrelay again"
	switch migrate := "run " + s.outbox.Command("migrate up"); {
	case !s.session.HasState && !s.session.LacksState(): // the relay would not use the tables of a migration
	case s.deletes.showsPublished():
		remedy = migrate + ", which lets a relay publish them first unless it has RELAY_EXISTING_ROWS=skip; or " + remedy
	default: // the next relay takes this for a first start, at which it skips existing rows by default
		remedy = settle + "then " + migrate + " and start walrelay again with RELAY_EXISTING_ROWS=publish, which publishes the rest"
	}

	return &postgres.ModeError{
		Cause: postgres.CauseExistingRows,
		Reason: fmt.Sprintf("slot %q does not exist and table %s already holds %s, which a new slot would never stream",
			s.outbox.Names.Slot(), s.outbox.Table, table.FormatPending(n, n >= countLimit)),
		Remedy: remedy,
	}
}
