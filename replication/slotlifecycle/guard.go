package slotlifecycle

import (
	"context"
	"log/slog"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/table"
)

// The slot outlives a fallback to polling, because it may hold events whose rows were deleted. A
// readable slot is dropped only if it retains too much WAL because the relay is lagging, and only if
// polling can replace it. That check is called the disk guard.

// guardInputs is everything that the guard's decision depends on.
type guardInputs struct {
	exists    bool
	lost      bool // PostgreSQL has invalidated the slot
	twoPhase  bool
	overLimit bool // it retains too much WAL
	caughtUp  bool // most of that WAL is confirmed, and is retained for an open transaction
	mayPoll   bool
	walOnly   bool // see Deletes.WALOnly
	standbys  bool // the stream waits for standbys, and the publication allows streaming

	awaitsSkip bool // see slotSearch.awaitsSkip
}

// whyNotPoll returns why polling cannot replace an intact slot, or "".
func (in guardInputs) whyNotPoll() string {
	switch {
	case in.walOnly:
		return "the application deletes rows before they are published, or that could not be ruled out"
	case in.standbys:
		return "events must wait for the standbys of synchronized_standby_slots"
	case in.awaitsSkip:
		return "the slot cannot be searched for deleted rows until the stream has skipped the WAL that PostgreSQL cannot decode"
	}
	return ""
}

// lagging reports whether the slot retains too much WAL because the relay has not caught up.
func (in guardInputs) lagging() bool { return in.overLimit && !in.caughtUp }

// guardDecision is the guard's decision. The zero value keeps the slot. Several parts can apply at once: a
// lost slot can be both dropped and recreated. A session never drops its own slot, so it acts on
// retention, and leaves drop to the fallback that follows.
type guardDecision struct {
	drop      bool // polling replaces the slot
	recreate  bool // events are being lost for lack of a slot
	retention retention
}

// retention is the response to the amount of WAL that the slot retains.
type retention uint8

const (
	withinLimit  retention = iota
	warnOfWriter           // dropping the slot would not help
	warnOfLag              // the relay cannot do without the slot
	fallBack               // the session must end, so that the slot can be dropped
)

func decideGuard(f guardInputs) guardDecision {
	expendable := f.whyNotPoll() == ""
	v := guardDecision{
		drop:     f.exists && f.mayPoll && (f.lost || f.twoPhase && !f.walOnly || f.lagging() && expendable),
		recreate: f.walOnly && (!f.exists || f.lost),
	}
	switch {
	case f.lagging() && f.mayPoll && expendable:
		v.retention = fallBack
	case f.lagging():
		v.retention = warnOfLag
	case f.overLimit:
		v.retention = warnOfWriter
	}
	return v
}

// DiskGuard carries out decideGuard: it warns of retained WAL, and drops and recreates the slot (guarddrop.go).
// A session runs it through CheckIdle and its Watcher, and a GuardLoop does at other times.
type DiskGuard struct {
	slots   *slot.Manager
	log     *slog.Logger
	deps    *delivery.Deps
	latest  *delivery.LatestAdmission
	mayPoll bool

	lastKnown   *LastKnown
	deletes     *Deletes
	search      *slotSearch
	provisioner *provisioner
	gaps        *Gaps
	detector    *gapDetector

	logged logonce.Messages
}

// Keys in DiskGuard.logged of the warnings that are logged once each time the limit is crossed.
const (
	lagWarning    = "lag"
	writerWarning = "writer"
)

// inputs describes a slot. Its own position can understate the progress: an idle relay confirms only
// every few seconds, and a restart of PostgreSQL can rewind it to the start of a long transaction.
func (g *DiskGuard) inputs(status slot.Status) guardInputs {
	if settled := pglogrepl.LSN(g.lastKnown.settledLSN.Load()); settled <= status.Current {
		status.ConfirmedFlush = max(status.ConfirmedFlush, settled)
	}

	return guardInputs{
		exists: status.Slot, lost: status.Lost(), twoPhase: status.TwoPhase, overLimit: g.slots.OverLimit(status) != "", caughtUp: g.slots.CaughtUp(status),
		mayPoll: g.mayPoll && g.deletes.showsPublished(), walOnly: g.deletes.WALOnly(), awaitsSkip: g.search.awaitsSkip.Load(),
		standbys: status.AwaitsStandbys && status.Publishes() && len(status.MissingColumns) == 0,
	}
}

func (g *DiskGuard) decide(status slot.Status) guardDecision { return decideGuard(g.inputs(status)) }

// checkLimit is the disk guard of a session. It returns an error with postgres.CauseRetainedWAL if the
// slot must be dropped. If the relay cannot poll instead, it warns once each time the limit is crossed.
func (g *DiskGuard) checkLimit(status slot.Status) error {
	const remedy = "check whether the relay is paused, Kafka is unavailable or the table is locked"
	switch g.decide(status).retention {
	case withinLimit:
		g.logged.Forget(lagWarning)
		g.logged.Forget(writerWarning)
		g.search.awaitsSkip.Store(false)
	case fallBack:
		return &postgres.ModeError{Cause: postgres.CauseRetainedWAL, Reason: g.slots.OverLimit(status), Remedy: remedy}
	case warnOfLag:
		if g.logged.First(lagWarning) {
			g.log.Warn("the database's disk is at risk: "+g.slots.OverLimit(status), "wal_status", status.WALStatus, "remedy", remedy+"; "+g.whyKept(status))
		}
	}
	return nil
}

// whyKept explains why the guard does not drop a lagging slot.
func (g *DiskGuard) whyKept(status slot.Status) string {
	if !g.deletes.showsPublished() {
		return "the relay keeps the slot, because with RELAY_AFTER_PUBLISH=keep the table cannot replace it"
	}

	switch in := g.inputs(status); {
	case in.walOnly, in.awaitsSkip:
		return "the relay keeps the slot, because " + in.whyNotPoll() + "; " + dropAdvice(g.slots)
	case in.standbys:
		return "the relay keeps the slot, because " + in.whyNotPoll()
	}
	return "RELAY_MODE=auto would drop the slot and poll, which loses events only if the application deletes its rows"
}

// dropAdvice is the last resort for a slot that the guard keeps.
func dropAdvice(slots *slot.Manager) string {
	return "if the disk would fill up before the stream catches up, stop the relays and run " + slots.Outbox.Command("slot drop") + " (" + slots.SkipCost() + ")"
}

var errSlotLost = &delivery.RestartError{Reason: delivery.ReasonGap, Text: "the slot was dropped or invalidated before streaming started"}

// CheckIdle is the disk guard of a session that does not stream yet, and may wait for Kafka or an
// operator. It returns an error if the session must end, so that the slot can be recreated or dropped.
func (g *DiskGuard) CheckIdle(ctx context.Context) (failure error) {
	_ = withSlot(ctx, g.slots, func(_ *pgx.Conn, _ table.Info, status slot.Status) error { // after an error, the next call checks again
		g.lastKnown.status.Store(&status)
		failure = errSlotLost
		if !g.decide(status).recreate {
			failure = g.checkLimit(status)
		}
		return nil
	})
	return failure
}

// checkStream is the disk guard of a stream that has settled all rows before an LSN. If the stream has
// caught up, it reports the transaction that retains the WAL, once each time the limit is crossed.
func (g *DiskGuard) checkStream(ctx context.Context, conn *pgx.Conn, status slot.Status, settled pglogrepl.LSN) error {
	g.lastKnown.settledLSN.Store(uint64(min(status.Current, settled))) // the stream may have advanced since status was read

	if g.decide(status).retention == warnOfWriter && g.logged.First(writerWarning) {
		cause, remedy := slot.ExplainRetention(ctx, conn)
		g.log.Warn("the database's disk is at risk: "+g.slots.OverLimit(status), "wal_status", status.WALStatus, "reason", cause, "remedy", remedy)
	}

	if err := g.checkLimit(status); err != nil {
		return err
	}

	if status.SafeWALSize < 0 && status.WALStatus != "" && status.WALStatus != "lost" {
		g.logged.Warn(g.log, "the server retains WAL for this slot without a limit: while no relay runs, it can fill the disk", "remedy", postgres.WALKeepSizeAdvice)
	}

	return nil
}

// MustWait returns why the relay should retry streaming instead of polling, or "". It waits only for
// an intact slot. Polling would publish newer events before those whose rows were deleted, and would not
// wait for standbys. With an error, the reason is the one that was known before.
func (g *DiskGuard) MustWait(ctx context.Context) (why string, err error) {
	err = withSlot(ctx, g.slots, func(sql *pgx.Conn, info table.Info, status slot.Status) error {
		if !status.Usable(info) || !status.Publishes() || len(status.MissingColumns) > 0 {
			return nil
		}

		if err := g.slots.Owner().Verify(ctx, sql, g.slots.Names.Slot()); err != nil {
			return ignoreForeign(err)
		}

		// If walrelay_state is unreadable, rely on the deletes that this process has seen. Polling
		// by mistake does not drop the slot, so its events can still be streamed later.
		_ = g.deletes.load(ctx, sql)
		why = g.inputs(status).whyNotPoll()
		return nil
	})
	if err != nil {
		status, _ := g.lastKnown.Status()
		why = g.inputs(status).whyNotPoll()
	}
	return why, err
}
