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
	outbox       *table.Outbox
	log          *slog.Logger
	deps         *delivery.Deps
	slots        *slot.Manager
	existingRows ExistingRows
	clock        *postgres.Clock

	provisioner *provisioner
	publication *publication
	guard       *DiskGuard
	skipper     *Skipper
	detector    *gapDetector
	gaps        *Gaps
	deletes     *Deletes
	crashes     *Crashes
	lastKnown   *LastKnown
	polled      *Polled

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
	start := ctl.newStart(l)
	ctl.polled.setGeneration(l.Info)

	status, err := start.examine(ctx)
	if err != nil {
		return nil, err
	}

	ctl.Crashes.observeSlot(status, l.Info)
	f := start.inputs(status)
	f.MayPoll = ctl.mayPoll
	action := Plan(f)
	if err := action.KeepRefusal(ctl.deps.Outbox); err != nil {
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

func (ctl *Controller) newStart(l Leader) *Start {
	return &Start{
		outbox: ctl.deps.Outbox, log: ctl.deps.Log, deps: ctl.deps, slots: ctl.slots, existingRows: ctl.existingRows, clock: &ctl.clock,
		provisioner: ctl.provisioner, publication: ctl.publication, guard: ctl.Guard, skipper: ctl.Skipper, detector: ctl.detector,
		gaps: ctl.Gaps, deletes: ctl.Deletes, crashes: ctl.Crashes, lastKnown: ctl.LastKnown, polled: ctl.polled,
		session: l.Session, sql: l.SQL, repl: l.Repl, info: l.Info, onSnapshot: l.OnSnapshot,
	}
}

// warnStateless logs once what the relay cannot do without walrelay_state.
func (ctl *Controller) warnStateless(why string) {
	ctl.logged.Warn(ctl.deps.Log, "gaps cannot be detected without walrelay_state: if the slot is replaced or advanced, or the publication changes "+
		"while no relay runs, the stream skips events without a report", "reason", why)

	if ctl.mayPoll {
		ctl.logged.Warn(ctl.deps.Log, "this relay cannot change between the WAL and polling", "reason", why)
	}
}

// examine reads the state and the slot, and reports a gap. If a slot exists afterwards, it belongs to
// this outbox and can be streamed from.
func (s *Start) examine(ctx context.Context) (slot.Status, error) {
	status, err := s.slots.Find(ctx, s.sql)
	if err != nil {
		return status, err
	}

	if err := slot.CheckStandbys(status); err != nil {
		return status, err
	}

	if s.session.HasState {
		s.stored, err = state.PhaseOf(s.outbox).Read(ctx, s.sql, s.info)
		if err != nil {
			return status, err
		}
	}

	if s.provisioner.mayHaveCreated(status) && s.session.HasState && s.stored.Phase == state.Unknown {
		// The session that created the slot ended before it had checked for existing rows, and no relay has streamed since.
		if err := s.provisioner.drop(ctx, s.sql, reasonUnchecked); err != nil {
			return status, err
		}
		status.Slot = false
	}

	if status.Slot {
		s.provisioner.created()
	}
	if s.stored.Phase == state.Copying {
		s.polled.start(0)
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

// checkContinuity detects a gap before the session streams, and replaces a lost slot at once if the
// WAL is the only copy of the events. It returns the new state of the slot.
func (s *Start) checkContinuity(ctx context.Context, status slot.Status) (_ slot.Status, err error) {
	s.skipper.observePublication(status)
	if !s.session.HasState {
		s.record.Publication = s.lastKnown.stream.record.Publication
		s.record.Verified = s.lastKnown.stream.record.Verified

		switch {
		case status.Lost():
			s.gaps.report(state.Gap{Cause: state.CauseSlotLost, From: status.ConfirmedFlush, To: status.Current})
		case !status.Slot && s.lastKnown.Streamed():
			s.gaps.report(state.Gap{Cause: state.CauseSlotGone, From: s.lastKnown.stream.settled, To: status.Current})
		}
		return status, nil
	}

	s.record, s.gap, err = s.detector.detect(ctx, s.sql, s.info, status, s.stored.Phase)
	if err != nil {
		return status, err
	}
	if status.Usable(s.info) {
		return status, s.skipper.advance(ctx, s.sql, s.info, status, &s.gap)
	}
	if !s.gap.Open || !s.guard.decide(status).recreate {
		return status, nil
	}

	if err := s.provisioner.recreate(ctx, s.sql, s.repl, s.info, status); err != nil {
		return status, err
	}

	return s.slots.Status(ctx, s.sql)
}

// checkSlot verifies an existing slot and its publication.
func (s *Start) checkSlot(ctx context.Context, status slot.Status) error {
	if err := s.slots.CheckSlot(ctx, s.sql, status, s.info.Database); err != nil {
		return err
	}
	if err := s.slots.CheckPublication(ctx, s.sql, status, s.info); err != nil {
		return err
	}
	if err := s.warnIfShared(ctx); err != nil {
		return err
	}
	return s.guard.checkLimit(status)
}

func (s *Start) inputs(status slot.Status) Inputs {
	return Inputs{
		Keep: !s.deletes.showsPublished(), LeavingKeep: s.session.LeavingKeep,
		Slot: status.Slot, Publication: status.Publication, HasPublishedAt: s.info.HasPublishedAt, HasState: s.session.HasState,
		streamed: s.lastKnown.Streamed(), prepared: s.provisioner.prepared != 0 && status.ConfirmedFlush == s.provisioner.prepared,
	}.WithState(s.stored, s.record, s.gap)
}

// ask finds out what Plan cannot decide from the stored state. The questions about existing rows also apply
// RELAY_EXISTING_ROWS, which can mark those rows or decide to skip them.
func (s *Start) ask(ctx context.Context, q Question, status slot.Status) (yes bool, err error) {
	switch q {
	case ApplyExistingRows:
		if err := postgres.Ping(ctx, s.repl); err != nil { // a former leader must not skip its successor's rows
			return false, fmt.Errorf("verify the advisory lock: %w", err)
		}
		return false, s.existingRows.ApplyExisting(ctx, s.sql, s.info)
	case AnyPending:
		rows, err := s.countPending(ctx, s.sql.PgConn())
		if rows > 0 {
			s.log.Info("the table was replaced or renamed: publishing its pending rows first", "rows", table.FormatPending(rows, rows >= countLimit))
		}
		return rows > 0, err
	case ResumeSnapshot:
		return s.resumesSnapshot(ctx)
	}

	publish, skip, err := s.existingRows.Unknown(ctx, s.sql, s.info, q == PublishUnmarked)
	if !status.Slot {
		s.provisioner.skipExisting = skip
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
			if err := s.publication.adopt(ctx, s.sql, s.info, &s.record, &s.gap); err != nil {
				return err
			}
		}
		if err := s.provisioner.recordFirstSlot(ctx, s.sql, s.info, s.record); err != nil {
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

// warnIfShared logs, at the first start, if an existing slot may also serve other outboxes.
func (s *Start) warnIfShared(ctx context.Context) error {
	if s.stored.Phase != state.Unknown || s.lastKnown.Streamed() {
		return nil
	}

	warning, err := s.slots.CheckShared(ctx, s.sql)
	if warning != "" {
		s.log.Warn(warning, "remedy", slot.SharedAdvice)
	}
	if postgres.IsRefused(s.sql, err) {
		s.log.Warn("cannot check whether the slot serves other outboxes", "error", err)
		return nil
	}

	return err
}
