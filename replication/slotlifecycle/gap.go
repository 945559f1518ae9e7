package slotlifecycle

import (
	"cmp"
	"context"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// A gap opens when the relay finds that the slot will not deliver part of the WAL, and closes when
// a session can stream again. In between, pending rows are published from the table.

func newGapCounter(reg prometheus.Registerer) *prometheus.CounterVec {
	gaps := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "walrelay_wal_gaps_total", Help: "Ranges of WAL that the stream did not deliver, by cause."}, []string{"cause"})
	for _, cause := range []string{
		state.CauseSlotGone, state.CauseSlotLost, state.CauseSlotMoved, state.CausePublication, state.CausePolled, state.CauseRetainedWAL, state.CauseEncoding,
	} {
		gaps.WithLabelValues(cause)
	}

	reg.MustRegister(gaps)
	return gaps
}

// checkContinuity detects a gap before the session streams, and replaces a lost slot at once if the
// WAL is the only copy of the events. It returns the new state of the slot.
func (s *Start) checkContinuity(ctx context.Context, status slot.Status) (_ slot.Status, err error) {
	s.lifecycle.observePublication(status)
	if !s.session.HasState {
		s.record.Publication = s.lifecycle.last.record.Publication
		s.record.Verified = s.lifecycle.last.record.Verified

		switch {
		case status.Lost():
			s.lifecycle.reportGap(state.Gap{Cause: state.CauseSlotLost, From: status.ConfirmedFlush, To: status.Current})
		case !status.Slot && s.lifecycle.last.streamed:
			s.lifecycle.reportGap(state.Gap{Cause: state.CauseSlotGone, From: s.lifecycle.last.settled, To: status.Current})
		}
		return status, nil
	}

	s.record, s.gap, err = s.lifecycle.detectGap(ctx, s.sql, s.info, status, s.stored.Phase)
	if err != nil {
		return status, err
	}
	if status.Usable(s.info) {
		return status, s.skipUndecodable(ctx, status)
	}
	if !s.gap.Open || !s.lifecycle.decide(status).recreate {
		return status, nil
	}

	if err := s.lifecycle.recreate(ctx, s.sql, s.repl, s.info, status); err != nil {
		return status, err
	}

	return s.lifecycle.slots.Status(ctx, s.sql)
}

// detectGap compares the slot with the position stored in walrelay_state, and records a gap if the
// stream will miss part of the WAL. It returns the stored slot record and the last gap. The relay
// must be the leader.
func (ctl *Controller) detectGap(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status,
	phase state.Phase) (state.SlotRecord, state.Gap, error) {
	record, gap, err := state.SlotOf(ctl.outbox).Read(ctx, conn)
	if err != nil {
		return record, gap, err
	}

	if err := ctl.slots.CheckNames(ctx, conn, info, record); err != nil {
		return record, gap, err
	}

	ctl.deletedAt.Store(max(ctl.deletedAt.Load(), record.DeletedAt))
	ctl.settledLSN.Store(uint64(record.Confirmed))
	ctl.polled.setTarget(info, record.Confirmed)

	streamed := record.Slot != "" || phase == state.Streaming || phase == state.Copying
	streamed = streamed || ctl.last.streamed && !status.Usable(info) // a restore may have removed the record
	awaitsFirstStream := record.Publication.Version.Name != "" && status.Usable(info)

	if gap.Open && !gap.WALOnly && phase == state.Streaming && !ctl.settles() {
		// A relay that marks has found the gap, but was replaced before it polled. This one cannot poll in its place.
		gap, err = ctl.openGap(ctx, conn, info, gap)
		return record, gap, err
	}

	if gap.Open || !streamed && !awaitsFirstStream {
		return record, gap, nil
	}

	found := state.Gap{From: record.Confirmed, To: cmp.Or(status.Current, record.Confirmed)}
	switch {
	case !status.Slot:
		found.Cause = state.CauseSlotGone
	case !status.Usable(info):
		found.Cause = state.CauseSlotLost
		found.From = cmp.Or(record.Confirmed, status.ConfirmedFlush)
	case status.Omits():
		found = publicationGap(record, status)
	case record.Limit != 0 && status.ConfirmedFlush > record.Limit:
		found.Cause = state.CauseSlotMoved
		found.To = status.ConfirmedFlush
	default:
		opened, err := ctl.comparePublication(ctx, conn, info, status, &record)
		return record, cmp.Or(opened, gap), err
	}

	gap, err = ctl.openGap(ctx, conn, info, found)
	return record, gap, err
}

// openGap reports a WAL gap and stores it as open until streaming resumes. It merges it with a
// stored gap that is still open. Without walrelay_state it only reports the gap, and Open is false.
func (ctl *Controller) openGap(ctx context.Context, conn *pgx.Conn, info table.Info, g state.Gap) (state.Gap, error) {
	if !ctl.latest.MayHaveState() {
		return ctl.reportGap(g), nil
	}

	g.Open = true
	g = ctl.reportGap(g)

	_, last, err := state.SlotOf(ctl.outbox).Read(ctx, conn)
	if err != nil {
		return g, err
	}
	if last.Open {
		g.From = min(g.From, last.From)
	}

	return g, state.GapOf(ctl.outbox).Write(ctx, conn, info, g)
}

// reportGap logs and counts a gap, once even if storing it has to be retried.
func (ctl *Controller) reportGap(g state.Gap) state.Gap {
	g.At = time.Now().UTC()
	g.WALOnly = ctl.WALOnly()

	last := ctl.lastGap.Swap(&g)
	if last == nil || last.From != g.From || last.Cause != g.Cause {
		ctl.gaps.WithLabelValues(g.Cause).Inc()
		ctl.logGap("WAL gap: the stream cannot deliver the events in this range", g)
	}
	return g
}

func (ctl *Controller) logGap(message string, g state.Gap) {
	level := slog.LevelWarn
	if g.WALOnly {
		level = slog.LevelError
	}
	ctl.log.Log(context.Background(), level, message, "slot", ctl.outbox.Names.Slot(), "cause", g.Cause,
		"from_lsn", g.From.String(), "to_lsn", g.To.String(), "recovery", g.Recovery(), "remedy", g.Remedy(ctl.outbox.Program))
}

// LastGap returns the last gap that this process has reported, or nil.
func (ctl *Controller) LastGap() *state.Gap { return ctl.lastGap.Load() }

// closeGap records that the stream resumes after the open gap, if there is one.
func (s *Start) closeGap(ctx context.Context) error {
	g := s.gap
	if !g.Open {
		return nil
	}

	g.Open = false
	g.To = max(g.To, s.confirmed)

	// Log first: an interrupted write can still commit, and no later session would then report the final range.
	s.lifecycle.logGap("WAL gap closed: the stream resumes after this range", g)
	if err := state.GapOf(s.outbox).Write(ctx, s.sql, s.info, g); err != nil {
		return err
	}

	s.lifecycle.lastGap.Store(&g)
	return nil
}
