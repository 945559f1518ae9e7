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
}

// whyNotPoll returns why polling cannot replace an intact slot, or "".
func (f guardInputs) whyNotPoll() string {
	switch {
	case f.walOnly:
		return "the application deletes rows before they are published"
	case f.standbys:
		return "events must wait for the standbys of synchronized_standby_slots"
	}
	return ""
}

// lagging reports whether the slot retains too much WAL because the relay has not caught up.
func (f guardInputs) lagging() bool { return f.overLimit && !f.caughtUp }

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
func (k *Controller) guardInputs(status slot.Status) guardInputs {
	if settled := pglogrepl.LSN(k.settledLSN.Load()); settled <= status.Current {
		status.ConfirmedFlush = max(status.ConfirmedFlush, settled)
	}

	return guardInputs{
		exists: status.Slot, lost: status.Lost(), twoPhase: status.TwoPhase, overLimit: k.slots.OverLimit(status) != "", caughtUp: k.slots.CaughtUp(status),
		mayPoll: k.mayPoll && k.settles(), walOnly: k.WALOnly(), standbys: status.AwaitsStandbys && status.Publishes() && len(status.MissingColumns) == 0,
	}
}

func (k *Controller) decide(status slot.Status) guardDecision {
	return decideGuard(k.guardInputs(status))
}

// checkLimit is the disk guard of a session. It returns an error with postgres.CauseRetainedWAL if the
// slot must be dropped. If the relay cannot poll instead, it warns once each time the limit is crossed.
func (k *Controller) checkLimit(status slot.Status) error {
	const remedy = "check whether Kafka is unavailable or the table is locked"
	switch k.decide(status).retention {
	case withinLimit:
		k.warnedOverLimit.Store(false)
		k.warnedRetention.Store(false)
	case fallBack:
		return &postgres.ModeError{Cause: postgres.CauseRetainedWAL, Reason: k.slots.OverLimit(status), Remedy: remedy}
	case warnOfLag:
		warned := k.warnedOverLimit.Swap(true)
		if !warned {
			k.log.Warn("the database's disk is at risk: "+k.slots.OverLimit(status), "wal_status", status.WALStatus, "remedy", remedy+"; "+k.whyKept(status))
		}
	}
	return nil
}

// whyKept explains why the guard does not drop a lagging slot.
func (k *Controller) whyKept(status slot.Status) string {
	if !k.settles() {
		return "the relay keeps the slot, because with RELAY_AFTER_PUBLISH=keep the table cannot replace it"
	}

	if why := k.guardInputs(status).whyNotPoll(); why != "" {
		return "the relay keeps the slot, because " + why
	}
	return "RELAY_MODE=auto would drop the slot and poll, which loses events only if the application deletes its rows"
}

var errSlotLost = &delivery.RestartError{Reason: delivery.ReasonGap, Text: "the slot was dropped or invalidated before streaming started"}

// CheckIdle is the disk guard of a session that does not stream yet, and may wait for Kafka or an
// operator. It returns an error if the session must end, so that the slot can be recreated or dropped.
func (k *Controller) CheckIdle(ctx context.Context) (failure error) {
	_ = k.withSlot(ctx, func(_ *pgx.Conn, _ table.Info, status slot.Status) error { // after an error, the next call checks again
		k.lastStatus.Store(&status)
		failure = errSlotLost
		if !k.decide(status).recreate {
			failure = k.checkLimit(status)
		}
		return nil
	})
	return failure
}

// discardIfReplaceable drops the slot if polling can replace it. It returns the new state of the slot.
func (k *Controller) discardIfReplaceable(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) (slot.Status, error) {
	if drop, err := k.confirmDrop(ctx, sql, status); !drop {
		return status, err
	}
	if err := k.discard(ctx, sql, info, status); err != nil {
		return status, err
	}
	return k.slots.Status(ctx, sql)
}

// confirmDrop reports whether the slot is to be dropped, in view of the deletes that other relays have seen too.
func (k *Controller) confirmDrop(ctx context.Context, sql *pgx.Conn, status slot.Status) (bool, error) {
	if drop := k.decide(status).drop; !drop || status.Lost() {
		return drop, nil
	}
	err := k.recallDeletes(ctx, sql)
	return err == nil && k.decide(status).drop, err
}

// discard drops the slot, which requires confirmDrop, and reports the WAL that it still held as a gap.
func (k *Controller) discard(ctx context.Context, sql *pgx.Conn, info table.Info, status slot.Status) error {
	switch { // detectGap reports the gap of an unusable slot
	case status.Lost():
		return ignoreForeign(k.dropLost(ctx, sql))
	case !status.Usable(info):
		return ignoreForeign(k.drop(ctx, sql, "it uses two-phase decoding"))
	}

	if err := k.checkNoMessages(ctx, sql, info); err != nil {
		return err
	}
	if err := k.drop(ctx, sql, k.slots.OverLimit(status)); err != nil {
		return ignoreForeign(err)
	}

	// Start at the recorded LSN, in case someone had moved the slot since the last session. If that
	// is unreadable, the start is unknown.
	record, _, err := k.stateTable.ReadSlot(ctx, sql)
	g := state.Gap{Cause: state.CauseRetainedWAL, To: status.Current}
	if err == nil {
		g.From = min(status.ConfirmedFlush, cmp.Or(record.Confirmed, status.ConfirmedFlush))
	}

	_, err = k.openGap(ctx, sql, info, g)
	return err
}

func (k *Controller) drop(ctx context.Context, sql *pgx.Conn, reason string) error {
	return k.applyDrop(ctx, sql, slot.Change{Reason: reason})
}

// dropLost drops an invalidated slot, but not its replacement, which may hold the only copy of new events.
func (k *Controller) dropLost(ctx context.Context, sql *pgx.Conn) error {
	err := k.applyDrop(ctx, sql, slot.Change{Reason: "PostgreSQL has invalidated it", IfLost: true})
	if errors.Is(err, slot.ErrReplaced) {
		return &delivery.RestartError{Reason: delivery.ReasonGap, Text: err.Error()}
	}
	return err
}

func (k *Controller) applyDrop(ctx context.Context, sql *pgx.Conn, c slot.Change) error {
	c.Slot = k.outbox.Names.Slot()
	c.Owner = k.slots.Owner()
	c.Grace = walsenderGrace

	err := slot.Apply(ctx, sql, k.log, c)
	if err == nil {
		k.forgetSlot()
	}
	return err
}

func (k *Controller) forgetSlot() {
	k.setup.prepared = 0
	k.setup.creatingAt = 0
	k.polled.stop()
}

func ignoreForeign(err error) error {
	if _, foreign := errors.AsType[*slot.ForeignError](err); foreign {
		return nil
	}
	return err
}
