package state

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/table"
)

// Rows that RELAY_AFTER_PUBLISH=keep has published look pending. A poll or the reconciliation scan would publish
// them again, so a relay with another setting must mark them before it relies on the table.

// keepInputs describe a table whose last leader ran with keep, for a relay that does not.
type keepInputs struct {
	phase       Phase
	unrecovered bool // a gap has missed events
	snapshot    bool // listed rows have yet to be published
	pending     bool
	canMark     bool // the relay streams and marks
}

// keepExit is how a relay succeeds one with keep.
type keepExit uint8

const (
	leaveAtOnce  keepExit = iota
	markKeptRows          // stream as with keep until the published rows are marked
	needsRecovery
	needsKeep
	needsMark
)

func decideKeepExit(f keepInputs) keepExit {
	switch {
	case f.phase == Unknown: // that relay has published nothing
		return leaveAtOnce
	case f.unrecovered: // marking would hide the missed rows
		return needsRecovery
	case f.snapshot:
		return needsKeep
	case f.canMark && f.phase == Streaming: // even without pending rows: the slot may hold rows that were marked by hand or by a migration
		return markKeptRows
	case !f.pending:
		return leaveAtOnce
	case !f.canMark:
		return needsMark
	}
	return needsKeep
}

// CheckSettings returns the settings of the last leader, and a *postgres.FatalError if this relay must not succeed it.
// leavesKeep is true if it must first mark the rows that keep has published. streams is false for a relay that only polls.
func (t Table) CheckSettings(ctx context.Context, conn *pgx.Conn, info table.Info, streams bool) (last Settings, leavesKeep bool, err error) {
	return t.QueueCheckSettings(ctx, postgres.NewBatch(conn), info, streams)()
}

// QueueCheckSettings is CheckSettings in a batch.
func (t Table) QueueCheckSettings(ctx context.Context, b *postgres.Batch, info table.Info, streams bool) func() (Settings, bool, error) {
	read := t.QueueRecord(ctx, b, info)
	return func() (Settings, bool, error) { return t.checkSettings(ctx, b.Conn, info, streams, read) }
}

func (t Table) checkSettings(ctx context.Context, conn *pgx.Conn, info table.Info, streams bool,
	read func() (Record, error)) (last Settings, leavesKeep bool, err error) {
	record, err := read()
	if err != nil {
		return last, false, err
	}

	last = record.Settings
	switch {
	case t.outbox.AfterPublish == checkpoint.Keep:
		return last, false, t.checkCanPoll(ctx, conn, info, last)
	case last.Keeps() || last.AfterPublish == "":
		err = t.checkCutover(ctx, conn, info)
	}
	if err != nil {
		return last, false, err
	}
	if !last.Keeps() {
		return last, false, nil
	}

	f, err := t.readKeepInputs(ctx, conn, info)
	if err != nil {
		return last, false, err
	}

	f.canMark = streams && t.outbox.AfterPublish == checkpoint.Mark
	switch decideKeepExit(f) {
	case markKeptRows:
		return last, true, nil
	case needsRecovery:
		err = t.UnrecoveredError()
	case needsKeep:
		err = t.UnfinishedError()
	case needsMark:
		err = t.keepError("which leaves published rows pending, so this one would publish them again", "to change it, run "+t.outbox.Command("migrate mark")+
			" and start with RELAY_AFTER_PUBLISH=mark, RELAY_MODE=auto and the other settings that it prints; "+
			"any other value of those two is accepted once that relay has marked those rows")
	}

	return last, false, err
}

func (t Table) readKeepInputs(ctx context.Context, conn *pgx.Conn, info table.Info) (f keepInputs, err error) {
	s, _, err := t.ReadState(ctx, conn, info)
	if err != nil {
		return f, err
	}

	record, gap, err := t.ReadSlot(ctx, conn)
	if err != nil {
		return f, err
	}

	pending, err := t.outbox.HasPending(ctx, conn, info)
	return keepInputs{phase: s.Phase, unrecovered: gap.Unrecovered(), snapshot: record.UnfinishedSnapshot, pending: pending}, err
}

// LeaveKeep stores mark as the setting, with the time. It requires that the backend with this PID still holds an advisory
// lock, because the successor of a former leader may run with keep.
func (t Table) LeaveKeep(ctx context.Context, conn *pgx.Conn, info table.Info, lockPID int32) error {
	s, err := t.ReadSettings(ctx, conn, info)
	if err != nil {
		return err
	}

	s.AfterPublish = string(checkpoint.Mark)
	leads := " WHERE " + leader.HoldsSQL(lockPID)
	if err := t.writeSettings(ctx, conn, info, s, "::jsonb || jsonb_build_object('since', now())", leads+t.outbox.GuardSQL("AND")); err != nil {
		return err
	}

	s, err = t.ReadSettings(ctx, conn, info)
	if err == nil && s.Keeps() {
		return errors.New("the relay is no longer the leader")
	}

	return err
}

// UnrecoveredError refuses to leave keep after a gap.
func (t Table) UnrecoveredError() error {
	return t.keepError("and a WAL gap has missed events, whose rows this one would take for published ones",
		"run "+t.outbox.Command("slot recover")+", let that relay publish the missed events, and then change the setting")
}

// UnfinishedError refuses to leave keep while rows must be published from the table.
func (t Table) UnfinishedError() error {
	return t.keepError("and has yet to publish rows that the slot does not hold", "change the setting once "+t.outbox.Command("status")+" shows that it streams")
}

// UnfinishedFirstStartError refuses RELAY_EXISTING_ROWS=skip after a first start with keep that has not published yet.
func (t Table) UnfinishedFirstStartError() error {
	return t.keepError("and has not finished its first start, so RELAY_EXISTING_ROWS=skip would also skip the events that were written since",
		"change the setting once "+t.outbox.Command("status")+" shows that it streams")
}

func (t Table) keepError(reason, remedy string) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay of table %s ran with RELAY_AFTER_PUBLISH=keep, %s", t.outbox.Table, reason),
		Remedy: "set RELAY_AFTER_PUBLISH=keep again, with RELAY_MODE=wal; " + remedy + " (docs/migrate/preparing-for-mark.md#leaving-keep)",
	}
}
