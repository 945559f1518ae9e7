package replication

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/table"
	"walrelay/postgres/walsender"
	"walrelay/replication/slotlifecycle"
)

// startup is a session before it streams, while its replication connection still accepts SQL.
type startup struct {
	*scope
	sql      *pgx.Conn
	repl     *pgconn.PgConn // holds the advisory lock
	notified bool           // an operator request has arrived on sql
	resume   *resumeState

	formerDeadLetters bool // the relay halts, but the dead-letter table may have rows

	handover *slotlifecycle.Start
	slot     slotlifecycle.Origin
	watcher  *slotlifecycle.Watcher

	// The disk guard runs from the time that the session has a slot until it streams.
	hasSlot   atomic.Bool
	guarded   context.Context // cancelled if the guard fails
	stopGuard func() error    // nil until the relay is the leader
}

// open runs the steps of Source.Open that can leave the lock's connection idle for a long time.
func (su *startup) open(ctx context.Context) (err error) {
	var identified errgroup.Group
	identified.Go(func() error { return su.identifyServer(ctx) })

	su.admission, err = su.memory.Admit(ctx, su.sql, su.info)
	if err := cmp.Or(identified.Wait(), err); err != nil {
		return err
	}
	if err := su.loadHabit(ctx); err != nil {
		return err
	}
	if err := su.outbox.DryRunOne(ctx, su.sql, su.info); err != nil {
		return err
	}
	if err := su.outbox.CheckMessages(ctx, su.sql, su.info); err != nil {
		return err
	}
	if err := su.readFormerDeadLetters(ctx); err != nil {
		return err
	}

	if su.resumesAfterDeadLetter() {
		if err := deadletter.For(su.outbox).CheckLastPosition(ctx, su.sql, su.log); err != nil {
			return err
		}
	}

	su.handover, err = su.source.lifecycle.Start(ctx,
		slotlifecycle.Leader{Session: su.admission, SQL: su.sql, Repl: su.repl, Info: su.info, OnSnapshot: func() { su.source.setPhase(PhaseCopying) }})
	if err != nil {
		return err
	}

	su.hasSlot.Store(true)
	su.slot, su.watcher, err = su.handover.Adopt(ctx, su.origin.timeline)
	if err != nil {
		return err
	}

	su.admission.Copying = su.slot.Copying
	su.admission.Replays = su.slot.Replays
	su.origin.confirmed = su.slot.Confirmed
	su.origin.pid = su.slot.PID
	return su.loadResumeState(ctx)
}

// readFormerDeadLetters shows a relay that halts what its predecessors have left in the dead-letter table. Like any other
// relay, it must resume after the last dead letter, and skip the completed ones that the slot replays.
func (su *startup) readFormerDeadLetters(ctx context.Context) error {
	deadLetters := su.deps.DeadLetters
	if deadLetters.Buffer != nil {
		return nil
	}
	deadLetters.ClearFormer()
	readable, err := su.deps.UnusedDeadLetters.MayHaveReadableRows(ctx, su.sql)
	if err != nil {
		return err
	}
	if !readable {
		return nil
	}

	su.formerDeadLetters = true // the last one's position applies with any column settings
	store := deadletter.For(su.outbox)
	schema, err := store.ReadUnusedSchema(ctx, su.sql, su.info)
	if err != nil {
		return err
	}
	if schema == nil {
		return nil
	}

	survey, err := store.Survey(ctx, su.sql, *schema, context.Context.Err) // the caller of open keeps the lock's connection alive
	if err != nil {
		return err
	}

	deadLetters.ReserveMemory(0, survey.Remembered())
	completed, omitted, err := store.Completed(ctx, su.sql, *schema, survey)
	deadLetters.SetFormer(schema.Writes, delivery.Known{Completed: completed, Omitted: []deadletter.Omitted{omitted}})
	return err
}

// identifyServer reads the timeline and the end of the WAL on the replication connection.
func (su *startup) identifyServer(ctx context.Context) error {
	defer postgres.Reserve(su.repl)()

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	id, err := pglogrepl.IdentifySystem(ctx, su.repl)
	if err != nil {
		return postgres.ReplicationCommandError(su.outbox.Database, fmt.Errorf("identify the server: %w", err))
	}

	su.origin.walEnd = id.XLogPos
	su.origin.timeline = id.Timeline
	return nil
}

// newSession returns a session with its tracker, window and decoder, ready for START_REPLICATION.
func (su *startup) newSession(ctx context.Context) (_ *session, err error) {
	s := &session{scope: su.scope, resume: su.resume, decoder: su.newDecoder()}
	s.lookup = lookup{outbox: su.outbox, info: &su.info, deps: su.deps, connect: su.connectSameServer, resume: s.resumeReading, record: s.decoder.TextRecord}
	s.lookup.aheadBytes = su.source.heldBytes / 2
	s.overlap, err = su.handover.Complete(ctx, &s.lookup)
	if err != nil {
		return nil, err
	}

	su.deps.DeadLetters.WarnIfOmitted(su.origin.confirmed, su.slot.Replays)
	if su.info.Model.ReusableIDs() {
		s.ids = &reusedIDs{outbox: su.outbox, info: &su.info, log: su.log}
	}

	if err := s.ids.observe(ctx, su.sql); err != nil {
		return nil, err
	}

	rows := windowRows
	window := 0
	if su.defersSettling() {
		rows = min(max(su.source.maxUnsettled, windowRows), checkpoint.MaxRows)
		window = windowRows
	}

	s.tracker = checkpoint.NewTracker(checkpoint.Options{
		Rows: rows, Window: window, Start: su.origin.confirmed, Settles: su.source.settles(), StartPosition: su.resume.settled, Strict: su.listsSettledRows(),
	})
	s.window = delivery.NewWindow(su.deps, su.memory.Isolation, su.admission, s.tracker, s, s.wait)

	if err := s.tracker.AddRecovered(su.resume.record.Unsettled); err != nil {
		return nil, err
	}

	s.approval.watermark.Store(new(s.tracker.Watermark()))
	s.signals.room = s.tracker.NewWaiter()
	s.signals.wake = make(chan struct{}, 1)
	s.feedback.trusted.Store(true) // the controller has just checked the publication
	su.deps.DeadLetters.Buffer.SetRowEncoder(s.decoder.TextRecord)
	s.window.EnableResend(delivery.ResendOptions{CheckLease: s.checkLease, EncodeRow: s.decoder.TextRecord})
	s.updates.wanted.Store(true)
	s.txn.position.Timeline = su.slot.Moves.Timeline(su.origin.timeline)
	return s, nil
}

func (su *startup) newDecoder() *decoder.Decoder {
	d := decoder.New(su.outbox.Table, su.outbox.Columns, su.deps.RowLimit)
	d.Read(su.info.Model.DecoderOptions)

	if p := su.slot.Publication; p.TableOID == su.info.TableOID {
		d.AcceptFormerNames(p.TableOID, p.TableSince, su.origin.walEnd)
		d.RequireOID(su.outbox.OID != 0)
	}

	d.Expect(su.info.Columns)
	d.AcceptOutdated(su.info.Columns)
	d.In(su.info.Definition.Zone)

	if prefix := su.outbox.MessagePrefix; prefix != "" {
		d.ReadMessages(prefix, su.info.Columns, table.MessageIDLimit(su.info.Model.Keys.SecondaryKey))
		d.SetMessageOptions(su.slot.Messages)
	}

	return d
}

// start issues START_REPLICATION for s. With LSN 0/0 the server starts at the slot's confirmed LSN.
func (su *startup) start(ctx context.Context, s *session) error {
	messages := ""
	limit := su.deps.RowLimit
	if su.outbox.MessagePrefix != "" {
		messages = ", messages 'true'"
		limit = su.slot.Messages.MaxBytes + messageOverhead
	}

	var version string
	version, su.origin.protocol1Until = su.source.protocol.begin(su.origin.walEnd)
	sql := fmt.Sprintf(`START_REPLICATION SLOT "%s" LOGICAL 0/0 (%s, publication_names '%s'%s)`,
		su.outbox.Names.Slot(), version, strings.ReplaceAll(pgx.Identifier{su.outbox.Names.Publication()}.Sanitize(), "'", "''"), messages)
	return su.handover.StartReplication(ctx, func(ctx context.Context) (err error) {
		s.wire, err = walsender.Start(ctx, su.repl, sql, walsender.Options{Limit: limit, Notice: s.notice, BeforeRead: s.flush})
		s.assembler = s.newAssembler()
		return err
	})
}
