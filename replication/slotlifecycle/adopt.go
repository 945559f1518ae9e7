package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"golang.org/x/sync/errgroup"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/state"
)

// Origin is what a stream needs to know about its slot.
type Origin struct {
	Confirmed pglogrepl.LSN // the slot's confirmed_flush_lsn
	Recorded  pglogrepl.LSN // the same LSN in walrelay_state, which a crash does not rewind; or 0
	PID       int32         // of the session's walsender
	Moves     state.Moves   // of the table to other clusters

	Copying bool // the session must publish Start.PendingRows before it streams
	Replays bool // the stream begins with rows that were polled

	Publication state.PublicationRecord
	Messages    decoder.MessageOptions // zero without REPLICATION_MESSAGE_PREFIX
}

// Adopt records that the session will stream from the slot, on the server's timeline, and closes an
// open gap. The Watcher takes over the slot's record.
func (s *Start) Adopt(ctx context.Context, timeline int32) (o Origin, watcher *Watcher, err error) {
	o.Messages, err = s.acceptMessages(ctx)
	if err != nil {
		return o, nil, err
	}

	if err := s.publication.adopt(ctx, s.sql, s.info, &s.record, &s.gap); err != nil {
		return o, nil, err
	}

	s.confirmed, o.PID, err = s.queryConfirmed(ctx, s.repl)
	if err != nil {
		return o, nil, err
	}
	if s.session.HasState && s.record.Slot == s.outbox.Names.Slot() {
		o.Recorded = s.record.Confirmed
	}

	s.crashes.detect(ctx, s.sql, s.log)
	s.warnAfterFailover(timeline)
	s.record.Timeline = timeline

	watcher = &Watcher{
		slots: s.slots, deps: s.deps, publication: s.publication, guard: s.guard, gaps: s.gaps, deletes: s.deletes,
		lastKnown: s.lastKnown, polled: s.polled, session: s.session, info: s.info, record: s.record, gap: s.gap,
	}
	if err := watcher.Record(ctx, s.sql, s.confirmed); err != nil {
		return o, nil, err
	}

	s.record = watcher.record
	o.Confirmed = s.confirmed
	o.Moves = s.stored.Moves
	o.Publication = s.record.Publication
	o.Copying = s.copying
	o.Replays = s.copying || s.stored.Until > s.confirmed
	return o, watcher, s.gaps.close(ctx, s.sql, s.info, s.gap, s.confirmed)
}

// queryConfirmed reads the slot's confirmed LSN and the PID of the connection's backend.
func (s *Start) queryConfirmed(ctx context.Context, conn *pgconn.PgConn) (confirmed pglogrepl.LSN, pid int32, err error) {
	rows, err := postgres.QuerySimple(ctx, conn,
		fmt.Sprintf("/* walrelay:confirmed */ SELECT confirmed_flush_lsn, pg_backend_pid() FROM pg_replication_slots WHERE slot_name = '%s'", s.outbox.Names.Slot()))
	if err != nil {
		return 0, 0, fmt.Errorf("read the confirmed LSN of the slot: %w", err)
	}
	if len(rows) != 1 {
		return 0, 0, fmt.Errorf("slot %q is gone", s.outbox.Names.Slot())
	}

	confirmed, err = pglogrepl.ParseLSN(rows[0][0])
	if err != nil {
		return 0, 0, fmt.Errorf("slot %q: confirmed_flush_lsn %q: %w", s.outbox.Names.Slot(), rows[0][0], err)
	}

	if _, err := fmt.Sscan(rows[0][1], &pid); err != nil { // PgConn.PID is wrong through a proxy
		return 0, 0, fmt.Errorf("read the PID of the walsender: %w", err)
	}

	return confirmed, pid, nil
}

// warnAfterFailover logs the WAL that the slot of a promoted standby has passed without a record of
// it in walrelay_state. The standby may then lack the dead letters of that range too. It is not a
// gap, because the slot of an idle relay is always slightly past its record; see SlotRecord.Limit.
func (s *Start) warnAfterFailover(timeline int32) {
	last := s.record.Timeline
	if !s.session.HasState {
		last = cmp.Or(s.lastKnown.stream.record.Timeline, 1)
	}
	if last == 0 || last == timeline || s.confirmed <= s.record.Confirmed {
		return
	}

	s.log.Warn("unverified WAL range: the slot is past the progress in walrelay_state after a failover, so dead letters of this range may be missing",
		"slot", s.outbox.Names.Slot(), "from_lsn", s.record.Confirmed.String(), "to_lsn", s.confirmed.String(),
		"remedy", "none, unless the application deletes rows or RELAY_AFTER_PUBLISH is keep: then compare "+s.outbox.Command("dead-letter list")+
			" with the log before the failover; with keep, a key can also end on an older event: see docs/advanced/without-marks.md#recovery-with-keep")
}

// LastNote returns the last confirmed LSN that a relay without walrelay_state has noted in the WAL, or 0.
// It decodes the same WAL as the stream, so it can crash the server too.
func (s *Start) LastNote(ctx context.Context) (pglogrepl.LSN, error) {
	if err := s.crashes.waitError(); err != nil {
		return 0, err
	}
	lsn, err := s.slots.LastNote(ctx, s.sql)
	s.crashes.StreamEnded(s.confirmed, err)
	return lsn, err
}

// SameInserts reports whether another publication delivers the same inserts from the slot, up to an LSN.
func (s *Start) SameInserts(ctx context.Context, publication string, until pglogrepl.LSN) (bool, error) {
	return s.slots.SameInserts(ctx, s.sql, publication, until)
}

// Complete follows the session's last change of the phase. It returns the transactions that the stream
// must not publish again, because they were polled. It fails while the stream must wait after crashes of the server.
func (s *Start) Complete(lookup Lookup) (*Overlap, error) {
	s.provisioner.prepared = 0 // even if another relay has completed the handover, because a crash can rewind the slot to that LSN
	if err := s.crashes.waitError(); err != nil {
		return nil, err
	}

	covered, err := s.stored.Covered()
	if err != nil {
		return nil, err
	}
	return &Overlap{
		deps: s.deps, clock: s.clock, polled: s.polled, deletes: s.deletes, gaps: s.gaps, info: s.info, lookup: lookup,
		covered: covered, snapshot: s.stored.Snapshot, delivered: s.record.Confirmed, gap: s.gap,
	}, nil
}

var errSlotMoved = &delivery.RestartError{Reason: delivery.ReasonGap, Text: "the slot was moved before streaming started"}

// StartReplication calls start, which issues START_REPLICATION, and fails if the slot has moved since
// Adopt. A pause or an initial snapshot can leave it inactive for hours in between. The check runs
// concurrently, to save a round trip.
func (s *Start) StartReplication(ctx context.Context, start func(context.Context) error) error {
	var confirmed pglogrepl.LSN
	var check errgroup.Group
	check.Go(func() (err error) {
		limited, done := postgres.WithTimeout(ctx)
		defer done()
		confirmed, _, err = s.queryConfirmed(limited, s.sql.PgConn())
		return err
	})

	if err := cmp.Or(s.explainLost(start(ctx)), check.Wait()); err != nil {
		return err
	}
	if confirmed <= s.confirmed {
		return nil
	}
	if _, err := s.gaps.open(ctx, s.sql, s.info, state.Gap{Cause: state.CauseSlotMoved, From: s.confirmed, To: confirmed}); err != nil {
		return err
	}

	return errSlotMoved
}

// explainLost explains SQLSTATE 55000 from START_REPLICATION, whose text varies between versions.
func (s *Start) explainLost(err error) error {
	if pg, ok := errors.AsType[*pgconn.PgError](err); !ok || pg.Code != pgerrcode.ObjectNotInPrerequisiteState {
		return err
	}

	return &postgres.ModeError{
		Cause:  postgres.CauseSlotLost,
		Reason: fmt.Sprintf("slot %q cannot be read any more", s.outbox.Names.Slot()),
		Remedy: s.slots.ReplaceAdvice(),
		Err:    err,
	}
}
