package state

import (
	"cmp"
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Successor is a relay that is about to lead. Its checks refuse settings that an operator has rolled out too early. They
// precede the storing of those settings, so that the previous ones still work.
type Successor struct {
	Outbox  *table.Outbox
	Streams bool // false for a relay that only polls
}

// Check returns a *postgres.FatalError if the relay must not succeed the last leader. leavesKeep is true if it must first
// mark the rows that keep has published.
func (next Successor) Check(ctx context.Context, conn *pgx.Conn, info table.Info) (leavesKeep bool, err error) {
	last, err := SettingsOf(next.Outbox).QueueRecord(ctx, postgres.NewBatch(conn), info)()
	if err != nil {
		return false, err
	}
	return next.CheckAgainst(ctx, conn, info, last.Settings)
}

// CheckAgainst is Check for a caller that has read the last leader's settings.
func (next Successor) CheckAgainst(ctx context.Context, conn *pgx.Conn, info table.Info, last Settings) (leavesKeep bool, err error) {
	switch {
	case next.Outbox.AfterPublish == checkpoint.Keep:
		return false, next.checkCanPoll(ctx, conn, info, last)
	case last.AfterPublish == "":
		return false, next.checkCutover(ctx, conn, info)
	case !last.Keeps():
		return false, nil
	}

	if err := next.checkCutover(ctx, conn, info); err != nil {
		return false, err
	}

	f, err := readKeepInputs(ctx, conn, next.Outbox, info)
	if err != nil {
		return false, err
	}

	f.canMark = next.Streams && next.Outbox.AfterPublish == checkpoint.Mark
	switch decideKeepExit(f) {
	case markKeptRows:
		return true, nil
	case needsRecovery:
		err = UnrecoveredError(next.Outbox)
	case needsKeep:
		err = UnfinishedError(next.Outbox)
	case needsMark:
		err = keepError(next.Outbox, "which leaves published rows pending, so this one would publish them again",
			"to change it, run "+next.Outbox.Command("migrate mark")+
				" and start with RELAY_AFTER_PUBLISH=mark, RELAY_MODE=auto and the other settings that it prints; "+
				"any other value of those two is accepted once that relay has marked those rows")
	}

	return false, err
}

// checkCutover refuses a first start without keep on a slot that exists, if walrelay migrate mark has prepared the table.
// The slot's previous reader marked nothing, so the reconciliation scan would publish all its rows again.
func (next Successor) checkCutover(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if !info.HasOwnMarks(next.Outbox.Columns.PublishedAt) {
		return nil
	}

	var hasSlot bool
	name := next.Outbox.Names.Slot()
	err := postgres.Query(ctx, conn,
		"/* walrelay:prepared */ SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND database = current_database())", name).Scan(&hasSlot)
	if err != nil {
		return fmt.Errorf("check whether table %s awaits a cutover: %w", next.Outbox.Table, err)
	}
	if !hasSlot {
		return nil
	}

	s, err := PhaseOf(next.Outbox).Read(ctx, conn, info)
	if err != nil {
		return err
	}
	if s.Phase != Unknown {
		return nil
	}

	if pending, err := next.Outbox.HasPending(ctx, conn, info); !pending {
		return err
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("no relay has published table %s yet, but slot %q exists: the rows that its previous reader has published "+
			"look pending, and would be published again", next.Outbox.Table, name),
		Remedy: fmt.Sprintf("cut over with RELAY_AFTER_PUBLISH=keep and RELAY_MODE=wal, and change these settings once %s shows that the relay streams; "+
			"or, if the pending rows have never been published, run %s", next.Outbox.Command("status"), next.Outbox.Command("slot drop")),
	}
}

// checkCanPoll refuses keep while rows remain to be polled, unless this relay can mark them.
func (next Successor) checkCanPoll(ctx context.Context, conn *pgx.Conn, info table.Info, last Settings) error {
	if info.HasPublishedAt {
		return nil
	}

	s, err := PhaseOf(next.Outbox).Read(ctx, conn, info)
	if err != nil {
		return err
	}
	if s.Phase != Polling && s.Phase != Copying {
		return nil
	}

	if pending, err := next.Outbox.HasPending(ctx, conn, info); !pending {
		return err
	}

	remedy := "set OUTBOX_COLUMN_PUBLISHED_AT to the column in which the previous relay has marked rows"
	if last.AfterPublish != "" && !last.Keeps() {
		remedy = fmt.Sprintf("start with the previous settings (RELAY_AFTER_PUBLISH=%s, and RELAY_MODE=auto or wal), and change to keep once %s shows "+
			"that the relay streams", last.AfterPublish, next.Outbox.Command("status"))
	}
	if column := DroppedMark(ctx, conn, next.Outbox, info); column != "" {
		remedy = fmt.Sprintf("restore the column %q if it was dropped, which resends all rows (docs/operate/migrations.md#a-dropped-column); %s",
			column, remedy)
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay was polling table %s, and RELAY_AFTER_PUBLISH=keep without a published_at column cannot tell which rows remain",
			next.Outbox.Table),
		Remedy: remedy + " (docs/migrate/preparing-for-mark.md#returning-to-keep)",
	}
}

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

func readKeepInputs(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (f keepInputs, err error) {
	s, _, err := PhaseOf(o).ReadIfAvailable(ctx, conn, info)
	if err != nil {
		return f, err
	}

	record, gap, err := SlotOf(o).Read(ctx, conn)
	if err != nil {
		return f, err
	}

	pending, err := o.HasPending(ctx, conn, info)
	return keepInputs{phase: s.Phase, unrecovered: gap.Unrecovered(), snapshot: record.UnfinishedSnapshot, pending: pending}, err
}

// MarkedByHand reports whether an operator has marked any row as published since a relay with keep last streamed.
// It ignores the rows of other shards, whose relays may have left keep.
func MarkedByHand(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (marked bool, err error) {
	stored, err := SettingsOf(o).Read(ctx, conn, info)
	if err != nil {
		return false, err
	}

	rows := fmt.Sprintf("0, %d", recordRow)
	if !stored.Changed.IsZero() { // a relay that was leaving keep may have marked rows until the gap
		rows += fmt.Sprintf(", %d", gapRow)
	}

	// This may scan the whole table.
	err = conn.QueryRow(ctx, fmt.Sprintf(`/* walrelay:marked-by-hand */
SELECT EXISTS (SELECT FROM %s WHERE %s > (SELECT max(updated_at) FROM %s WHERE outbox = $1 AND shard IN (%s)) AND %s)`,
		o.Table.SQL(), pgx.Identifier{o.Columns.PublishedAt}.Sanitize(), For(o).SQLName(), rows, cmp.Or(info.Definition.Filter, "true")),
		For(o).Name()).Scan(&marked)
	if err != nil {
		return false, fmt.Errorf("check for rows marked as published: %w", err)
	}

	return marked, nil
}

// UnrecoveredError refuses to leave keep after a gap.
func UnrecoveredError(o *table.Outbox) error {
	return keepError(o, "and a WAL gap has missed events, whose rows this one would take for published ones",
		"run "+o.Command("slot recover")+", let that relay publish the missed events, and then change the setting")
}

// UnfinishedError refuses to leave keep while rows must be published from the table.
func UnfinishedError(o *table.Outbox) error {
	return keepError(o, "and has yet to publish rows that the slot does not hold", "change the setting once "+o.Command("status")+" shows that it streams")
}

// UnfinishedFirstStartError refuses RELAY_EXISTING_ROWS=skip after a first start with keep that has not published yet.
func UnfinishedFirstStartError(o *table.Outbox) error {
	return keepError(o, "and has not finished its first start, so RELAY_EXISTING_ROWS=skip would also skip the events that were written since",
		"change the setting once "+o.Command("status")+" shows that it streams")
}

func keepError(o *table.Outbox, reason, remedy string) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay of table %s ran with RELAY_AFTER_PUBLISH=keep, %s", o.Table, reason),
		Remedy: "set RELAY_AFTER_PUBLISH=keep again, with RELAY_MODE=wal; " + remedy + " (docs/migrate/preparing-for-mark.md#leaving-keep)",
	}
}
