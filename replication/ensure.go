package replication

import (
	"context"
	"errors"
	"fmt"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// errNeedsPolling ends a session before it streams; see NeedsPolling.
var errNeedsPolling = errors.New("pending rows that the slot lacks must be published from the table first")

// NeedsPolling reports whether streaming could not start because the table may have pending rows
// that the slot lacks. A polling session must publish them first.
func NeedsPolling(err error) bool { return errors.Is(err, errNeedsPolling) }

// ensure validates or creates the publication and the slot, under the advisory lock. The
// publication is created first, because a slot cannot decode WAL that predates its publication.
func (x *startup) ensure(ctx context.Context) error {
	w, err := x.source.slots.Find(ctx, x.sql)
	if err != nil {
		return err
	}
	if err := slot.CheckStandbys(w); err != nil {
		return err
	}
	var why string
	x.store, x.stored, why, err = x.shared.Storage.Open(ctx, x.sql, x.info)
	if err != nil {
		return err
	}
	x.source.stateless = !x.store.Persistent()
	if w.Slot && x.source.setup.creating && x.stored.Phase == state.Unknown {
		// The session that created the slot ended before it had checked for existing rows.
		if err := x.source.drop(ctx, x.sql, reasonUnchecked); err != nil {
			return err
		}
		w.Slot = false
	}
	if x.stored.Phase == state.Copying {
		x.source.polled.start(0)
	}
	w, err = x.checkSlot(ctx, w)
	if err != nil {
		return err
	}
	if w.Slot {
		if err := x.source.slots.CheckPublication(ctx, x.sql, w, x.info); err != nil {
			return err
		}
		if err := x.warnIfShared(ctx); err != nil {
			return err
		}
		if err := x.source.checkLimit(w); err != nil {
			return err
		}
	} else if x.source.last.streamed {
		return &postgres.ModeError{
			Cause:  postgres.CauseSlotGone,
			Reason: fmt.Sprintf("slot %q is gone: someone dropped it", x.outbox.Names.Slot()),
			Remedy: x.source.slotGoneAdvice(x.stored),
		}
	}
	if !x.store.Persistent() {
		if x.shared.Storage.Persistent() { // walrelay compare never uses the table
			x.source.warnStateless(why)
		}
		if w.Slot {
			return nil
		}
		// If the publication exists, a relay may have run before and lost its slot.
		if !x.source.settles() && x.shared.Storage.Persistent() && !w.Publication {
			_, x.source.setup.skipExisting, err = x.source.existingRows.Unknown(ctx, x.sql, x.info, false)
			if err != nil {
				return err
			}
		}
		return x.create(ctx, w)
	}
	if x.source.settles() {
		return x.ensureSlotForSettling(ctx, w)
	}
	return x.ensureSlotForKeep(ctx, w)
}

// checkSlot detects a WAL gap, and verifies that an existing slot belongs to this outbox. It returns
// the new state of the slot.
func (x *startup) checkSlot(ctx context.Context, w slot.Status) (slot.Status, error) {
	w, err := x.checkContinuity(ctx, w)
	if err == nil && w.Slot {
		err = x.source.slots.CheckSlot(ctx, x.sql, w, x.info.Database)
	}
	return w, err
}

// ensureSlotForSettling prepares the slot for RELAY_AFTER_PUBLISH=mark and delete. The stored
// phase determines whether the slot has all pending rows.
func (x *startup) ensureSlotForSettling(ctx context.Context, w slot.Status) error {
	phase := x.stored.Phase
	switch {
	case x.record.UnfinishedSnapshot:
		return x.pollInsteadOfSnapshot(ctx)
	case phase == state.Unknown && !w.Slot && !x.source.fallback:
		if err := postgres.Ping(ctx, x.repl); err != nil { // a former leader must not skip its successor's rows
			return fmt.Errorf("verify the advisory lock: %w", err)
		}
		if err := x.source.existingRows.Existing(ctx, x.sql, x.info); err != nil {
			return err
		}
		if err := x.writeState(ctx, state.State{Phase: state.Polling}); err != nil { // RELAY_EXISTING_ROWS applies only once
			return err
		}
	case phase == state.Unknown && !w.Slot:
	case phase == state.Unknown && !x.gap.Open: // an operator or a relay without walrelay_state created the slot
		return x.writeState(ctx, state.State{Phase: state.Streaming})
	case x.gap.Open && w.Slot && phase == state.Streaming:
		// Poll first: the rows that the stream missed are older than those in the slot. The polling
		// session changes the phase, which shows it that no other relay has polled meanwhile.
		return errNeedsPolling
	case x.gap.Open && w.Slot && phase != state.Polling:
		return errors.Join(errNeedsPolling, x.writeState(ctx, state.State{Phase: state.Polling}))
	case x.stored.Replaced && w.Slot:
		return x.adoptReplacedTable(ctx)
	case phase == state.Streaming && w.Slot && x.stored.Moved:
		return x.writeState(ctx, state.State{Phase: state.Streaming})
	case phase == state.Streaming && w.Slot:
		return nil
	case phase == state.Copying && w.Slot:
		x.copying = true
		return nil
	case phase == state.Polling && w.Slot && w.ConfirmedFlush == x.source.setup.prepared:
		x.copying = true
		return x.writeState(ctx, state.State{Phase: state.Copying})
	case phase != state.Polling: // the slot was dropped while no relay ran
		x.log.Warn("the slot is gone: publishing pending rows from the table, then creating a new slot", "slot", x.outbox.Names.Slot())
	}
	if x.source.fallback || w.Slot {
		return errNeedsPolling
	}
	// RELAY_MODE=wal streams from a new slot at once. If rows are pending, create returns
	// errNeedsPolling instead.
	if err := x.create(ctx, w); err != nil {
		return err
	}
	return x.writeState(ctx, state.State{Phase: state.Streaming})
}

// adoptReplacedTable continues with the existing slot after the table was replaced or renamed.
// Pending rows may predate the table's membership in the publication, so they are polled first. If
// there are none, streaming resumes directly.
func (x *startup) adoptReplacedTable(ctx context.Context) error {
	rows, err := x.source.countPending(ctx, x.info, func(ctx context.Context, q string) ([][]string, error) {
		return postgres.QuerySimple(ctx, x.sql.PgConn(), q)
	})
	if err != nil {
		return err
	}
	if rows == 0 {
		return x.writeState(ctx, state.State{Phase: state.Streaming})
	}
	x.log.Info("the table was replaced or renamed: publishing its pending rows first", "rows", table.FormatPending(rows, rows >= countLimit))
	return errors.Join(errNeedsPolling, x.writeState(ctx, state.State{Phase: state.Polling}))
}

// writeState stores the state through the connection that holds the advisory lock.
func (x *startup) writeState(ctx context.Context, s state.State) error {
	if s.Phase == state.Streaming && x.record.Slot == "" { // without its record, a replaced slot would pass for this one
		if err := x.source.recordFirstSlot(ctx, x.sql, x.info, x.record); err != nil {
			return err
		}
	}
	if err := x.store.WriteState(ctx, x.repl, x.info, s); err != nil {
		return err
	}
	x.stored = s.Replacing(x.stored)
	return nil
}

// create creates the slot, and the publication if it is missing. It fails if the table has pending
// rows, unless they are to be skipped.
func (x *startup) create(ctx context.Context, w slot.Status) error {
	if err := x.source.preparePublication(ctx, x.sql, x.info, w, &x.record); err != nil {
		return err
	}
	if err := x.outbox.RaiseFloor(ctx, x.sql, x.info, func(ctx context.Context) error { return postgres.Ping(ctx, x.repl) }); err != nil {
		return err
	}
	// Fail early, because creating a slot can be slow. createSlot repeats the count in the slot's
	// snapshot.
	rows, err := x.source.countPending(ctx, x.info, func(ctx context.Context, q string) ([][]string, error) {
		return postgres.QuerySimple(ctx, x.sql.PgConn(), q)
	})
	if err != nil {
		return err
	}
	if rows > 0 && !x.source.setup.skipExisting {
		return x.pendingRowsError(rows)
	}
	return x.createSlot(ctx)
}

// countPending counts up to countLimit pending rows in the snapshot that run uses.
func (s *Source) countPending(ctx context.Context, v table.Info, run func(context.Context, string) ([][]string, error)) (int, error) {
	rows, err := run(ctx, fmt.Sprintf("/* walrelay:unmarked */ SELECT count(*) FROM (SELECT 1 FROM %s WHERE %s LIMIT %d) t",
		s.Outbox.Table.SQL(), s.Outbox.PendingAboveFloorSQL(v), countLimit))
	if postgres.IsPermissionDenied(err) {
		return 0, s.Outbox.PrivilegeError("SELECT", err)
	}
	if err != nil {
		return 0, fmt.Errorf("count the unpublished rows of %s: %w", s.Outbox.Table, err)
	}
	var n int
	if len(rows) != 1 {
		return 0, fmt.Errorf("count the unpublished rows of %s: the query returned %d rows instead of 1", s.Outbox.Table, len(rows))
	}
	if _, err := fmt.Sscan(rows[0][0], &n); err != nil {
		return 0, fmt.Errorf("count the unpublished rows of %s: %w", s.Outbox.Table, err)
	}
	return n, nil
}

// pendingRowsError returns the error for n pending rows that a new slot would not stream.
func (x *startup) pendingRowsError(n int) error {
	if x.store.Persistent() && (x.source.settles() || x.info.HasPublishedAt) {
		return errNeedsPolling
	}
	settle := "delete the rows that are already on Kafka" // with RELAY_AFTER_PUBLISH=keep the table may lack published_at
	if marks := x.info.MarkSQL(); marks != "" {
		settle = fmt.Sprintf("mark the rows that are already on Kafka (UPDATE %s SET %s WHERE %s)", x.outbox.Table.SQL(), marks, x.outbox.PendingSQL(x.info))
	}
	remedy := settle + " and start walrelay again"
	switch migrate := "run " + x.outbox.Command("migrate up"); {
	case !x.shared.Storage.Persistent():
	case x.source.settles():
		remedy = migrate + ", which lets a relay publish them first; or " + remedy
	default: // the next relay takes this for a first start, at which it skips existing rows by default
		remedy = settle + ", " + migrate + " and start walrelay again with RELAY_EXISTING_ROWS=publish, which publishes the rest"
	}
	return &postgres.ModeError{
		Cause: postgres.CauseExistingRows,
		Reason: fmt.Sprintf("slot %q does not exist and table %s already holds %s, which a new slot would never stream",
			x.outbox.Names.Slot(), x.outbox.Table, table.FormatPending(n, n >= countLimit)),
		Remedy: remedy,
	}
}

// slotGoneAdvice tells the operator how to recover from a dropped slot.
func (s *Source) slotGoneAdvice(stored state.State) string {
	if stored.Persistent() {
		return "start walrelay again: it publishes the pending rows from the table and creates a new slot"
	}
	return fmt.Sprintf("rows committed since then are not in any stream; publish or mark the pending rows (%s), then start walrelay again: it creates a new slot",
		s.Outbox.CountPendingSQL())
}

// warnStateless logs once what the relay cannot do without walrelay_state.
func (s *Source) warnStateless(why string) {
	if s.warnedStateless {
		return
	}
	s.warnedStateless = true
	s.Shared.Log.Warn("gaps cannot be detected without walrelay_state: if the slot is replaced or advanced, or the publication changes "+
		"while no relay runs, the stream skips events without a report", "reason", why)
	if s.fallback {
		s.Shared.Log.Warn("this relay cannot change between the WAL and polling", "reason", why)
	}
}

// ensureSlotForKeep prepares the slot for RELAY_AFTER_PUBLISH=keep. Streamed rows are not
// marked, so without a slot the operator must decide which rows to publish. Rows that are published
// from the table are marked if it has published_at; otherwise see snapshot.go.
func (x *startup) ensureSlotForKeep(ctx context.Context, w slot.Status) error {
	phase := x.stored.Phase
	if w.Slot {
		switch {
		case phase == state.Copying, phase == state.Polling && w.ConfirmedFlush == x.source.setup.prepared:
			x.copying = true
			return x.writeState(ctx, state.State{Phase: state.Copying})
		case phase == state.Polling:
			return errNeedsPolling
		case x.gap.Open && (x.gap.Cause == causeGone || x.gap.Cause == causeLost):
			// The slot was lost and has been recreated. It collects new events while the operator
			// decides which of the rows inserted in between must be published.
			publish, _, err := x.source.existingRows.Unknown(ctx, x.sql, x.info, true)
			if err != nil {
				return err
			}
			if publish {
				return errors.Join(errNeedsPolling, x.writeState(ctx, state.State{Phase: state.Polling}))
			}
			fallthrough
		case phase != state.Unknown && x.stored.Moved:
			return x.writeState(ctx, state.State{Phase: state.Streaming})
		case phase == state.Unknown:
			return x.startWithExistingSlot(ctx)
		}
		return nil
	}
	if phase != state.Polling && phase != state.Copying {
		publish, skip, err := x.source.existingRows.Unknown(ctx, x.sql, x.info, phase != state.Unknown)
		if err != nil {
			return err
		}
		x.source.setup.skipExisting = skip
		if publish && !x.info.HasPublishedAt {
			return x.createSlotForSnapshot(ctx, w)
		}
		if publish {
			return errors.Join(errNeedsPolling, x.writeState(ctx, state.State{Phase: state.Polling}))
		}
	}
	if err := x.create(ctx, w); err != nil {
		return err
	}
	return x.writeState(ctx, state.State{Phase: state.Streaming})
}

// warnIfShared logs, at the first start, if an existing slot may also serve other outboxes.
func (x *startup) warnIfShared(ctx context.Context) error {
	if x.stored.Phase != state.Unknown || x.source.last.streamed {
		return nil
	}
	warning, err := x.source.slots.CheckShared(ctx, x.sql)
	if warning != "" {
		x.log.Warn(warning, "remedy", slot.SharedAdvice)
	}
	if postgres.IsRefused(x.sql, err) {
		x.log.Warn("cannot check whether the slot serves other outboxes", "error", err)
		return nil
	}
	return err
}
