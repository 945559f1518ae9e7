package slotlifecycle

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"walrelay/delivery"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Gaps logs, counts and stores the gaps. Any goroutine may use it.
// A gap opens when the relay finds that the slot will not deliver part of the WAL, and closes when
// a session can stream again. In between, pending rows are published from the table.
type Gaps struct {
	outbox  *table.Outbox
	log     *slog.Logger
	latest  *delivery.LatestAdmission
	deletes *Deletes
	counter *prometheus.CounterVec

	last atomic.Pointer[state.Gap]
}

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

// open reports a WAL gap and stores it as open until streaming resumes. It merges it with a
// stored gap that is still open. Without walrelay_state it only reports the gap, and Open is false.
func (gs *Gaps) open(ctx context.Context, conn *pgx.Conn, info table.Info, g state.Gap) (state.Gap, error) {
	if !gs.latest.MayHaveState() {
		return gs.report(g), nil
	}

	g.Open = true
	g = gs.report(g)

	_, last, err := state.SlotOf(gs.outbox).Read(ctx, conn)
	if err != nil {
		return g, err
	}
	if last.Open {
		g.From = min(g.From, last.From)
	}

	return g, state.GapOf(gs.outbox).Write(ctx, conn, info, g)
}

// report logs and counts a gap, once even if storing it has to be retried.
func (gs *Gaps) report(g state.Gap) state.Gap {
	g.At = time.Now().UTC()
	g.WALOnly = gs.deletes.WALOnly()

	last := gs.last.Swap(&g)
	if last == nil || last.From != g.From || last.Cause != g.Cause {
		gs.counter.WithLabelValues(g.Cause).Inc()
		gs.logGap("WAL gap: the stream cannot deliver the events in this range", g)
	}
	return g
}

func (gs *Gaps) logGap(message string, g state.Gap) {
	level := slog.LevelWarn
	if g.WALOnly {
		level = slog.LevelError
	}
	gs.log.Log(context.Background(), level, message, "slot", gs.outbox.Names.Slot(), "cause", g.Cause,
		"from_lsn", g.From.String(), "to_lsn", g.To.String(), "recovery", g.Recovery(), "remedy", g.Remedy(gs.outbox.Program))
}

// Last returns the last gap that this process has reported, or nil.
func (gs *Gaps) Last() *state.Gap { return gs.last.Load() }

// close records that the stream resumes at an LSN after g, if that is open.
func (gs *Gaps) close(ctx context.Context, conn *pgx.Conn, info table.Info, g state.Gap, resumesAt pglogrepl.LSN) error {
	if !g.Open {
		return nil
	}

	g.Open = false
	g.To = max(g.To, resumesAt)

	// Log first: an interrupted write can still commit, and no later session would then report the final range.
	gs.logGap("WAL gap closed: the stream resumes after this range", g)
	if err := state.GapOf(gs.outbox).Write(ctx, conn, info, g); err != nil {
		return err
	}

	gs.last.Store(&g)
	return nil
}

// gapDetector finds the gaps that have arisen while no Watcher ran.
type gapDetector struct {
	slots       *slot.Manager
	gaps        *Gaps
	publication *publication
	deletes     *Deletes
	lastKnown   *LastKnown
	polled      *Polled
}

// detect compares the slot with the position stored in walrelay_state, and records a gap if the
// stream will miss part of the WAL. It returns the stored slot record and the last gap. The relay
// must be the leader.
func (d *gapDetector) detect(ctx context.Context, conn *pgx.Conn, info table.Info, status slot.Status, phase state.Phase) (state.SlotRecord, state.Gap, error) {
	record, gap, err := state.SlotOf(d.slots.Outbox).Read(ctx, conn)
	if err != nil {
		return record, gap, err
	}

	if err := d.slots.CheckNames(ctx, conn, info, record); err != nil {
		return record, gap, err
	}

	d.deletes.seenAt.Store(max(d.deletes.seenAt.Load(), record.DeletedAt))
	d.lastKnown.settledLSN.Store(uint64(record.Confirmed))
	d.polled.setTarget(info, record.Confirmed)

	streamed := record.Slot != "" || phase == state.Streaming || phase == state.Copying
	streamed = streamed || d.lastKnown.Streamed() && !status.Usable(info) // a restore may have removed the record
	awaitsFirstStream := record.Publication.Version.Name != "" && status.Usable(info)

	if gap.Open && !gap.WALOnly && phase == state.Streaming && !d.deletes.showsPublished() {
		// A relay that marks has found the gap, but was replaced before it polled. This one cannot poll in its place.
		gap, err = d.gaps.open(ctx, conn, info, gap)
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
		opened, err := d.publication.compare(ctx, conn, info, status, &record)
		return record, cmp.Or(opened, gap), err
	}

	gap, err = d.gaps.open(ctx, conn, info, found)
	return record, gap, err
}
