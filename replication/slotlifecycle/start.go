package slotlifecycle

import (
	"context"
	"errors"
	"fmt"
	"log/slog"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// ErrNeedsPolling ends a session before it streams, because the table may have pending rows that the
// slot lacks. A polling session must publish them first.
var ErrNeedsPolling = errors.New("the table may have pending rows that the slot lacks")

// Leader is a session that holds the advisory lock and does not stream yet.
type Leader struct {
	Session delivery.Session
	SQL     *pgx.Conn
	Repl    *pgconn.PgConn // holds the lock, and still accepts SQL
	Info    table.Info

	// OnSnapshot is called before the rows of the initial snapshot are listed, which can take long.
	OnSnapshot func()
}

// Start is the slot of a session until that streams. The session calls Adopt, then PendingRows and
// Copied if Origin.Copying is set, then Complete and StartReplication.
type Start struct {
	lifecycle *Controller
	outbox    *table.Outbox
	log       *slog.Logger

	session    delivery.Session
	sql        *pgx.Conn
	repl       *pgconn.PgConn
	info       table.Info
	onSnapshot func()

	// As last read from or written to walrelay_state.
	stored state.State
	record state.SlotRecord
	gap    state.Gap // remains open here after Adopt has closed it

	copying   bool          // steps 3 and 4 of the handover precede the stream
	snapshot  string        // the pg_snapshot in which PendingRows listed the rows
	confirmed pglogrepl.LSN // the slot's confirmed_flush_lsn when it was adopted
}

// Start validates or creates the publication and the slot. It returns ErrNeedsPolling or a *postgres.ModeError
// if the session cannot stream.
func (ctl *Controller) Start(ctx context.Context, l Leader) (*Start, error) {
	start := &Start{lifecycle: ctl, outbox: ctl.outbox, log: ctl.log, session: l.Session, sql: l.SQL, repl: l.Repl, info: l.Info, onSnapshot: l.OnSnapshot}
	ctl.polled.setGeneration(l.Info)

	status, err := start.examine(ctx)
	if err != nil {
		return nil, err
	}

	ctl.crashes.observeSlot(status, l.Info)
	f := start.inputs(status)
	action := Plan(f)
	if err := action.KeepRefusal(ctl.outbox); err != nil {
		return nil, err
	}
	if l.Session.LacksState() && action.Step != Refuse {
		ctl.warnStateless(l.Session.WhyNoState)
	}

	if action.Step == Ask {
		yes, err := start.ask(ctx, action.Question, status)
		if err != nil {
			return nil, err
		}

		f.answer = answerNo
		if yes {
			f.answer = answerYes
		}
		action = Plan(f)
	}

	if err := start.execute(ctx, action, status); err != nil {
		return nil, err
	}

	return start, nil
}

// examine reads the state and the slot, and reports a gap. If a slot exists afterwards, it belongs to
// this outbox and can be streamed from.
func (s *Start) examine(ctx context.Context) (slot.Status, error) {
	ctl := s.lifecycle
	status, err := ctl.slots.Find(ctx, s.sql)
	if err != nil {
		return status, err
	}

	if err := slot.CheckStandbys(status); err != nil {
		return status, err
	}

	if s.session.HasState {
		s.stored, err = state.PhaseOf(ctl.outbox).Read(ctx, s.sql, s.info)
		if err != nil {
			return status, err
		}
	}

	if ctl.setup.mayHaveCreated(status) && s.session.HasState && s.stored.Phase == state.Unknown {
		// The session that created the slot ended before it had checked for existing rows, and no relay has streamed since.
		if err := ctl.drop(ctx, s.sql, reasonUnchecked); err != nil {
			return status, err
		}
		status.Slot = false
	}

	if status.Slot {
		ctl.setup.created()
	}
	if s.stored.Phase == state.Copying {
		ctl.polled.start(0)
	}

	status, err = s.checkContinuity(ctx, status)
	if err != nil {
		return status, err
	}
	if !status.Slot {
		return status, nil
	}

	return status, s.checkSlot(ctx, status)
}

// checkSlot verifies an existing slot and its publication.
func (s *Start) checkSlot(ctx context.Context, status slot.Status) error {
	if err := s.lifecycle.slots.CheckSlot(ctx, s.sql, status, s.info.Database); err != nil {
		return err
	}
	if err := s.lifecycle.slots.CheckPublication(ctx, s.sql, status, s.info); err != nil {
		return err
	}
	if err := s.warnIfShared(ctx); err != nil {
		return err
	}
	return s.lifecycle.checkLimit(status)
}

func (s *Start) inputs(status slot.Status) Inputs {
	ctl := s.lifecycle
	return Inputs{
		Keep: !ctl.settles(), MayPoll: ctl.mayPoll, LeavingKeep: s.session.LeavingKeep,
		Slot: status.Slot, Publication: status.Publication, HasPublishedAt: s.info.HasPublishedAt, HasState: s.session.HasState,
		streamed: ctl.last.streamed, prepared: ctl.setup.prepared != 0 && status.ConfirmedFlush == ctl.setup.prepared,
	}.WithState(s.stored, s.record, s.gap)
}

// ask finds out what Plan cannot decide from the stored state. The questions about existing rows also apply
// RELAY_EXISTING_ROWS, which can mark those rows or decide to skip them.
func (s *Start) ask(ctx context.Context, q Question, status slot.Status) (yes bool, err error) {
	ctl := s.lifecycle
	switch q {
	case ApplyExistingRows:
		if err := postgres.Ping(ctx, s.repl); err != nil { // a former leader must not skip its successor's rows
			return false, fmt.Errorf("verify the advisory lock: %w", err)
		}
		return false, ctl.existingRows.ApplyExisting(ctx, s.sql, s.info)
	case AnyPending:
		rows, err := s.countPending(ctx, s.sql.PgConn())
		if rows > 0 {
			s.log.Info("the table was replaced or renamed: publishing its pending rows first", "rows", table.FormatPending(rows, rows >= countLimit))
		}
		return rows > 0, err
	case ResumeSnapshot:
		return s.resumesSnapshot(ctx)
	}

	publish, skip, err := ctl.existingRows.Unknown(ctx, s.sql, s.info, q == PublishUnmarked)
	if !status.Slot {
		ctl.setup.skipExisting = skip
	}

	return publish, err
}

// execute carries out the result of Plan.
func (s *Start) execute(ctx context.Context, a Action, status slot.Status) (err error) {
	if a.slotGone {
		s.log.Warn("the slot is gone: publishing pending rows from the table, then creating a new slot", "slot", s.outbox.Names.Slot())
	}
	if a.store != state.Unknown {
		err = s.writeState(ctx, state.State{Phase: a.store})
	}
	if a.Step == PollFirst {
		return errors.Join(ErrNeedsPolling, err)
	}
	if err != nil {
		return err
	}

	switch a.Step {
	case Refuse:
		return s.slotGoneError()
	case CancelSnapshot:
		return s.cancelSnapshot(ctx)
	case TakeSnapshot:
		return s.takeSnapshot(ctx, status)
	case CreateSlot:
		return s.createAndStream(ctx, status)
	}

	s.copying = a.Step == CopyThenStream
	return nil
}

// writeState stores the state through the connection that holds the advisory lock.
func (s *Start) writeState(ctx context.Context, next state.State) error {
	// Record the slot before streaming from it, or a replacement with the same name could not be told from it.
	if next.Phase == state.Streaming && s.record.Slot == "" {
		// Record the publication's version first. Without it, a later change of the publication would not be detected as a gap.
		if s.record.Publication.Version.Name == "" {
			if err := s.adoptPublication(ctx); err != nil {
				return err
			}
		}
		if err := s.lifecycle.recordFirstSlot(ctx, s.sql, s.info, s.record); err != nil {
			return err
		}
	}

	if err := state.PhaseOf(s.outbox).Write(ctx, s.repl, s.info, next); err != nil {
		return err
	}

	s.stored = next.Replacing(s.stored)
	return nil
}

// slotGoneError tells the operator how to recover from a missing slot. Nothing that is stored shows why it is missing.
func (s *Start) slotGoneError() error {
	remedy := "start walrelay again: it publishes the pending rows from the table and creates a new slot"
	if !s.session.HasState {
		remedy = "rows committed since then are not in any stream; publish or mark the pending rows, which this counts:" +
			postgres.ShowSQL("%s", s.outbox.CountPendingSQL()) + "then start walrelay again: it creates a new slot"
	}

	reason := fmt.Sprintf("slot %q is gone, as after a switchover, failover or upgrade that did not carry it over, or after it was dropped", s.outbox.Names.Slot())
	return &postgres.ModeError{Cause: postgres.CauseSlotGone, Reason: reason, Remedy: remedy}
}

// warnStateless logs once what the relay cannot do without walrelay_state.
func (ctl *Controller) warnStateless(why string) {
	if ctl.warnedStateless {
		return
	}

	ctl.warnedStateless = true
	ctl.log.Warn("gaps cannot be detected without walrelay_state: if the slot is replaced or advanced, or the publication changes "+
		"while no relay runs, the stream skips events without a report", "reason", why)

	if ctl.mayPoll {
		ctl.log.Warn("this relay cannot change between the WAL and polling", "reason", why)
	}
}

// warnIfShared logs, at the first start, if an existing slot may also serve other outboxes.
func (s *Start) warnIfShared(ctx context.Context) error {
	if s.stored.Phase != state.Unknown || s.lifecycle.last.streamed {
		return nil
	}

	warning, err := s.lifecycle.slots.CheckShared(ctx, s.sql)
	if warning != "" {
		s.log.Warn(warning, "remedy", slot.SharedAdvice)
	}
	if postgres.IsRefused(s.sql, err) {
		s.log.Warn("cannot check whether the slot serves other outboxes", "error", err)
		return nil
	}

	return err
}
