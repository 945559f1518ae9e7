package replication

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/engine/delivery"
	"walrelay/internal/store/slot"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// A gap opens when the relay finds that the slot will not deliver part of the WAL, and closes when
// a session can stream again. In between, pending rows are published from the table.

// Causes of a gap, besides CauseRetained and CauseEncoding.
const (
	causeGone        = "slot_gone"
	causeLost        = "slot_lost"
	causeMoved       = "slot_moved"  // someone else recreated or advanced the slot
	causePublication = "publication" // the publication did not include the table, or a child of it
	causePolled      = "polled"      // the stream skipped rows without proof that polling had published them
)

// deletesMemory is how long WALOnly stays true after the last observed delete. A single cleanup
// must not disable the fallback to polling permanently.
const deletesMemory = 7 * 24 * time.Hour

// WALOnly reports whether events that the stream misses cannot be recovered from the table: with
// RELAY_AFTER_PUBLISH=keep, or if the application is known to delete rows before they are
// published.
func (s *Source) WALOnly() bool { return !s.settles() || s.deletedAt.Load() != 0 }

// observeDeletes records whether the application was seen to delete an unpublished row, which makes
// WALOnly true.
func (s *Source) observeDeletes(deleted bool) {
	if deleted {
		s.deletedAt.Store(time.Now().Unix())
	} else if time.Since(time.Unix(s.deletedAt.Load(), 0)) > deletesMemory {
		s.deletedAt.Store(0)
	}
}

// detectGap compares the slot with the position stored in walrelay_state, and records a gap if the
// stream will miss part of the WAL. It returns the stored slot record and the last gap. The relay
// must be the leader.
func (s *Source) detectGap(ctx context.Context, conn *pgx.Conn, v table.Info, w slot.Status, phase state.Phase) (state.SlotRecord, state.Gap, error) {
	record, gap, err := s.stateTable.ReadSlot(ctx, conn)
	if err == nil {
		err = s.slots.CheckNames(ctx, conn, v, record)
	}
	if err != nil {
		return record, gap, err
	}
	s.deletedAt.Store(max(s.deletedAt.Load(), record.DeletedAt))
	s.settledLSN.Store(uint64(record.Confirmed))
	s.targetPolled(v, record.Confirmed)
	streamed := record.Slot != "" || phase == state.Streaming || phase == state.Copying
	streamed = streamed || s.last.streamed && !w.Usable(v) // a restore may have removed the record
	awaitsFirstStream := record.Publication.Version.Name != "" && w.Usable(v)
	if gap.Open || !streamed && !awaitsFirstStream {
		return record, gap, nil
	}
	found := state.Gap{From: record.Confirmed, To: cmp.Or(w.Current, record.Confirmed)}
	switch {
	case !w.Slot:
		found.Cause = causeGone
	case !w.Usable(v):
		found.Cause, found.From = causeLost, cmp.Or(record.Confirmed, w.ConfirmedFlush)
	case w.Omits():
		found = publicationGap(record, w)
	case record.Limit != 0 && w.ConfirmedFlush > record.Limit:
		last, err := s.stateTable.ReadProgress(ctx, conn, v, s.streamName())
		if err != nil || last.Process != "" && !last.Process.RecordsSlot() { // an earlier release may have advanced the slot itself
			return record, gap, err
		}
		found.Cause, found.To = causeMoved, w.ConfirmedFlush
	default:
		opened, err := s.comparePublication(ctx, conn, v, w, &record)
		return record, cmp.Or(opened, gap), err
	}
	gap, err = s.openGap(ctx, conn, v, found)
	return record, gap, err
}

// openGap reports a WAL gap and stores it as open until streaming resumes. It merges it with a
// stored gap that is still open. Without walrelay_state it only reports the gap, and Open is false.
func (s *Source) openGap(ctx context.Context, conn *pgx.Conn, v table.Info, g state.Gap) (state.Gap, error) {
	if s.Stateless() {
		return s.reportGap(g), nil
	}
	g.Open = true
	g = s.reportGap(g)
	_, last, err := s.stateTable.ReadSlot(ctx, conn)
	if err != nil {
		return g, err
	}
	if last.Open {
		g.From = min(g.From, last.From)
	}
	return g, s.stateTable.WriteGap(ctx, conn, v, g)
}

// reportGap logs and counts a gap, once even if storing it has to be retried.
func (s *Source) reportGap(g state.Gap) state.Gap {
	g.At, g.WALOnly = time.Now().UTC(), s.WALOnly()
	if last := s.lastGap.Swap(&g); last == nil || last.From != g.From || last.Cause != g.Cause {
		s.metrics.gaps.WithLabelValues(g.Cause).Inc()
		s.logGap("WAL gap: the stream cannot deliver the events in this range", g)
	}
	return g
}

func (s *Source) logGap(message string, g state.Gap) {
	level := slog.LevelWarn
	if g.WALOnly {
		level = slog.LevelError
	}
	s.Shared.Log.Log(context.Background(), level, message, "slot", s.Outbox.Names.Slot(), "cause", g.Cause,
		"from_lsn", g.From.String(), "to_lsn", g.To.String(), "recovery", g.Recovery(), "remedy", g.Remedy(s.Outbox.Program))
}

// LastGap returns the last gap that this process has reported, or nil.
func (s *Source) LastGap() *state.Gap { return s.lastGap.Load() }

// warnAfterFailover logs the WAL that the slot of a promoted standby has passed without a record of
// it in walrelay_state. The standby may then lack the dead letters of that range too. It is not a
// gap, because the slot of an idle relay is always slightly past its record; see SlotRecord.Limit.
func (x *startup) warnAfterFailover() {
	last := x.record.Timeline
	if !x.store.Persistent() {
		last = cmp.Or(x.source.last.record.Timeline, 1)
	}
	if last == 0 || last == x.origin.timeline || x.origin.confirmed <= x.record.Confirmed {
		return
	}
	x.log.Warn("unverified WAL range: the slot is past the progress in walrelay_state after a failover, so dead letters of this range may be missing",
		"slot", x.outbox.Names.Slot(), "from_lsn", x.record.Confirmed.String(), "to_lsn", x.origin.confirmed.String(),
		"remedy", "none, unless the application deletes rows or RELAY_AFTER_PUBLISH is keep: then compare "+x.outbox.Command("dead-letter list")+
			" with the log before the failover; with keep, a key can also end on an older event: see docs/recovery.md#recovery-with-keep")
}

var errSlotMoved = &delivery.RestartError{Reason: delivery.ReasonGap, Text: "the slot was moved before streaming started"}

// startAtOrigin starts the stream, and fails if the slot has moved since the session opened. A
// pause or an initial snapshot can leave it inactive for hours in between. The check runs
// concurrently, to save a round trip.
func (x *startup) startAtOrigin(ctx context.Context) error {
	var confirmed pglogrepl.LSN
	var check errgroup.Group
	check.Go(func() (err error) {
		limited, done := postgres.WithTimeout(ctx)
		defer done()
		confirmed, _, err = x.queryConfirmed(limited, x.sql.PgConn())
		return err
	})
	if err := cmp.Or(x.start(ctx), check.Wait()); err != nil || confirmed <= x.origin.confirmed {
		return err
	}
	if _, err := x.source.openGap(ctx, x.sql, x.info, state.Gap{Cause: causeMoved, From: x.origin.confirmed, To: confirmed}); err != nil {
		return err
	}
	return errSlotMoved
}

// adoptSlot records the position from which the session streams and closes an open gap.
func (x *startup) adoptSlot(ctx context.Context) error {
	x.warnAfterFailover()
	x.record.Timeline = x.origin.timeline
	if err := x.storeRecord(ctx, x.sql, x.origin.confirmed); err != nil {
		return err
	}
	g := x.gap
	if !g.Open {
		return nil
	}
	g.Open, g.To = false, max(g.To, x.origin.confirmed)
	if err := x.source.stateTable.WriteGap(ctx, x.sql, x.info, g); err != nil {
		return err
	}
	x.source.lastGap.Store(&g)
	x.source.logGap("WAL gap closed: the stream resumes after this range", g)
	return nil
}
