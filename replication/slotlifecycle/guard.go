package slotlifecycle

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/delivery"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// The slot outlives a fallback to polling, because it may hold events whose rows were deleted. A
// readable slot is dropped only if it retains too much WAL because the relay is lagging, and only if
// polling can replace it. That check is called the disk guard.

// walsenderGrace is the time for our own walsender to notice that its client has gone.
const walsenderGrace = 5 * time.Second

// guardInputs is everything that the guard's decision depends on.
type guardInputs struct {
	exists    bool
	lost      bool // PostgreSQL has invalidated the slot
	twoPhase  bool
	overLimit bool // it retains too much WAL
	caughtUp  bool // most of that WAL is confirmed, and is retained for an open transaction
	mayPoll   bool
	walOnly   bool // see Controller.WALOnly
	standbys  bool // the stream waits for standbys, and the publication allows streaming

	awaitsSkip bool // see Controller.awaitsSkip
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

// guardInputs describes a slot. Its own position can understate the progress: an idle relay confirms only
// every few seconds, and a restart of PostgreSQL can rewind it to the start of a long transaction.
func (ctl *Controller) guardInputs(status slot.Status) guardInputs {
	if settled := pglogrepl.LSN(ctl.settledLSN.Load()); settled <= status.Current {
		status.ConfirmedFlush = max(status.ConfirmedFlush, settled)
	}

	return guardInputs{
		exists: status.Slot, lost: status.Lost(), twoPhase: status.TwoPhase, overLimit: ctl.slots.OverLimit(status) != "", caughtUp: ctl.slots.CaughtUp(status),
		mayPoll: ctl.mayPoll && ctl.settles(), walOnly: ctl.WALOnly(), standbys: status.AwaitsStandbys && status.Publishes() && len(status.MissingColumns) == 0,
		awaitsSkip: ctl.awaitsSkip.Load(),
	}
}

func (ctl *Controller) decide(status slot.Status) guardDecision {
	return decideGuard(ctl.guardInputs(status))
}

// checkLimit is the disk guard of a session. It returns an error with postgres.CauseRetainedWAL if the
// slot must be dropped. If the relay cannot poll instead, it warns once each time the limit is crossed.
func (ctl *Controller) checkLimit(status slot.Status) error {
	const remedy = "check whether the relay is paused, Kafka is unavailable or the table is locked"
	switch ctl.decide(status).retention {
	case withinLimit:
		ctl.warnedOverLimit.Store(false)
		ctl.warnedRetention.Store(false)
		ctl.awaitsSkip.Store(false)
	case fallBack:
		return &postgres.ModeError{Cause: postgres.CauseRetainedWAL, Reason: ctl.slots.OverLimit(status), Remedy: remedy}
	case warnOfLag:
		warned := ctl.warnedOverLimit.Swap(true)
		if !warned {
			ctl.log.Warn("the database's disk is at risk: "+ctl.slots.OverLimit(status), "wal_status", status.WALStatus, "remedy", remedy+"; "+ctl.whyKept(status))
		}
	}
	return nil
}

// whyKept explains why the guard does not drop a lagging slot.
func (ctl *Controller) whyKept(status slot.Status) string {
	if !ctl.settles() {
		return "the relay keeps the slot, because with RELAY_AFTER_PUBLISH=keep the table cannot replace it"
	}

	switch in := ctl.guardInputs(status); {
	case in.walOnly, in.awaitsSkip:
		return "the relay keeps the slot, because " + in.whyNotPoll() + "; " + ctl.dropAdvice()
	case in.standbys:
		return "the relay keeps the slot, because " + in.whyNotPoll()
	}
	return "RELAY_MODE=auto would drop the slot and poll, which loses events only if the application deletes its rows"
}

// dropAdvice is the last resort for a slot that the guard keeps.
func (ctl *Controller) dropAdvice() string {
	return "if the disk would fill up before the stream catches up, stop the relays and run " + ctl.outbox.Command("slot drop") + " (" + ctl.SkipCost() + ")"
}

var errSlotLost = &delivery.RestartError{Reason: delivery.ReasonGap, Text: "the slot was dropped or invalidated before streaming started"}

// CheckIdle is the disk guard of a session that does not stream yet, and may wait for Kafka or an
// operator. It returns an error if the session must end, so that the slot can be recreated or dropped.
func (ctl *Controller) CheckIdle(ctx context.Context) (failure error) {
	_ = ctl.withSlot(ctx, func(_ *pgx.Conn, _ table.Info, status slot.Status) error { // after an error, the next call checks again
		ctl.lastStatus.Store(&status)
		failure = errSlotLost
		if !ctl.decide(status).recreate {
			failure = ctl.checkLimit(status)
		}
		return nil
	})
	return failure
}

// discardIfReplaceable drops the slot if polling can replace it. It returns the new state of the slot.
func (ctl *Controller) discardIfReplaceable(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (slot.Status, error) {
	if drop, err := ctl.confirmDrop(ctx, sql, info, status); !drop {
		return status, err
	}
	if err := ctl.discard(ctx, sql, info, status); err != nil {
		return status, err
	}
	return ctl.slots.Status(ctx, sql)
}

// confirmDrop reports whether the slot is to be dropped, in view of the deletes that other relays have seen, and those in the slot.
func (ctl *Controller) confirmDrop(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (bool, error) {
	if drop := ctl.decide(status).drop; !drop || status.Lost() {
		return drop, nil
	}
	if err := ctl.recallDeletes(ctx, sql); err != nil {
		return false, err
	}
	if drop := ctl.decide(status).drop; !drop || !status.Usable(info) {
		return drop, nil
	}

	if err := ctl.slots.Owner().Verify(ctx, sql, ctl.outbox.Names.Slot()); err != nil {
		return false, ignoreForeign(err)
	}
	err := ctl.searchSlot(ctx, sql, info, status)
	return err == nil && ctl.decide(status).drop, err
}

// discard drops the slot, which requires confirmDrop, and reports the WAL that it still held as a gap.
func (ctl *Controller) discard(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) error {
	switch { // detectGap reports the gap of an unusable slot
	case status.Lost():
		return ignoreForeign(ctl.dropLost(ctx, sql))
	case !status.Usable(info):
		return ignoreForeign(ctl.drop(ctx, sql, "it uses two-phase decoding"))
	}

	if err := ctl.checkNoMessages(ctx, sql, info); err != nil {
		return err
	}
	if err := ctl.drop(ctx, sql, ctl.slots.OverLimit(status)); err != nil {
		return ignoreForeign(err)
	}

	// Start at the recorded LSN, in case someone had moved the slot since the last session. If that
	// is unreadable, the start is unknown.
	record, _, err := state.SlotOf(ctl.outbox).Read(ctx, sql)
	g := state.Gap{Cause: state.CauseRetainedWAL, To: status.Current}
	if err == nil {
		g.From = min(status.ConfirmedFlush, cmp.Or(record.Confirmed, status.ConfirmedFlush))
	}

	_, err = ctl.openGap(ctx, sql, info, g)
	return err
}

func (ctl *Controller) drop(ctx context.Context, sql *pgx.Conn, reason string) error {
	return ctl.applyDrop(ctx, sql, slot.Change{Reason: reason})
}

// dropLost drops an invalidated slot, but not its replacement, which may hold the only copy of new events.
func (ctl *Controller) dropLost(ctx context.Context, sql *pgx.Conn) error {
	err := ctl.applyDrop(ctx, sql, slot.Change{Reason: "PostgreSQL has invalidated it", IfLost: true})
	if errors.Is(err, slot.ErrReplaced) {
		return &delivery.RestartError{Reason: delivery.ReasonGap, Text: err.Error()}
	}
	return err
}

func (ctl *Controller) applyDrop(ctx context.Context, sql *pgx.Conn, c slot.Change) error {
	c.Slot = ctl.outbox.Names.Slot()
	c.Owner = ctl.slots.Owner()
	c.Grace = walsenderGrace

	err := slot.Apply(ctx, sql, ctl.log, c)
	if err == nil {
		ctl.forgetSlot()
	}
	return err
}

func (ctl *Controller) forgetSlot() {
	ctl.setup.prepared = 0
	ctl.setup.creatingAt = 0
	ctl.polled.stop()
	ctl.failedSearches.Store(0)
}

func ignoreForeign(err error) error {
	if _, foreign := errors.AsType[*slot.ForeignError](err); foreign {
		return nil
	}
	return err
}
