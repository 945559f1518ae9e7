package state

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/rowstatus"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// These checks refuse settings that an operator has rolled out too early. They precede the storing of those settings,
// so that the previous ones still work.

// checkCutover refuses a first start without keep on a slot that exists, if walrelay migrate mark has prepared the table.
// The slot's previous reader marked nothing, so the reconciliation scan would publish all its rows again.
func (t Table) checkCutover(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if !info.HasOwnMarks(t.outbox.Columns.PublishedAt) {
		return nil
	}

	var hasSlot bool
	name := t.outbox.Names.Slot()
	err := postgres.Query(ctx, conn,
		"/* walrelay:prepared */ SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1 AND database = current_database())", name).Scan(&hasSlot)
	if err != nil {
		return fmt.Errorf("check whether table %s awaits a cutover: %w", t.outbox.Table, err)
	}
	if !hasSlot {
		return nil
	}

	s, err := t.Read(ctx, conn, info)
	if err != nil {
		return err
	}
	if s.Phase != Unknown {
		return nil
	}

	if pending, err := t.outbox.HasPending(ctx, conn, info); !pending {
		return err
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("no relay has published table %s yet, but slot %q exists: the rows that its previous reader has published "+
			"look pending, and would be published again", t.outbox.Table, name),
		Remedy: fmt.Sprintf("cut over with RELAY_AFTER_PUBLISH=keep and RELAY_MODE=wal, and change these settings once %s shows that the relay streams; "+
			"or, if the pending rows have never been published, run %s", t.outbox.Command("status"), t.outbox.Command("slot drop")),
	}
}

// SelectionOf returns the Selection that a leader stores once it has passed CheckOwnMarks.
func SelectionOf(o *table.Outbox, info table.Info) (s Selection) {
	if o.AfterPublish == checkpoint.Keep { // which passes whatever the table holds
		return s
	}
	if info.HasPublishedAt {
		s.MarkColumn = o.Columns.PublishedAt
	}

	s.Pending = cmp.Or(o.Pending, s.MarkColumn)
	return s
}

// Equal reports whether two selections differ at most in their spelling.
func (s Selection) Equal(other Selection) bool {
	return s.MarkColumn == other.MarkColumn && rowstatus.Equal(s.Pending, other.Pending)
}

// CheckOwnMarks refuses settings that make rows pending which a relay has marked in the column that walrelay migrate mark
// has added. With the last leader's Selection, such a row is one that an operator has reset to send it again.
// It checks nothing with RELAY_AFTER_PUBLISH=keep.
func (t Table) CheckOwnMarks(ctx context.Context, conn *pgx.Conn, info table.Info) error {
	if len(t.outbox.IgnoredMarks(info)) == 0 {
		return nil
	}

	var last Settings
	_, why, err := t.CheckAccess(ctx, conn)
	if err == nil && why == "" {
		last, err = t.ReadSettings(ctx, conn, info)
	}
	if err != nil && !postgres.IsUnreadable(err) && !postgres.HasCode(err, pgerrcode.InvalidTextRepresentation) { // invalid JSON, which the next leader replaces
		return err
	}
	if last.Pending != "" && last.Selection.Equal(SelectionOf(t.outbox, info)) {
		return nil
	}

	return t.outbox.CheckIgnoredMarks(ctx, conn, info)
}

// checkCanPoll refuses keep while rows remain to be polled, unless this relay can mark them.
func (t Table) checkCanPoll(ctx context.Context, conn *pgx.Conn, info table.Info, last Settings) error {
	if info.HasPublishedAt {
		return nil
	}

	s, err := t.Read(ctx, conn, info)
	if err != nil {
		return err
	}
	if s.Phase != Polling && s.Phase != Copying {
		return nil
	}

	if pending, err := t.outbox.HasPending(ctx, conn, info); !pending {
		return err
	}

	remedy := "set OUTBOX_COLUMN_PUBLISHED_AT to the column in which the previous relay has marked rows"
	if last.AfterPublish != "" && !last.Keeps() {
		remedy = fmt.Sprintf("start with the previous settings (RELAY_AFTER_PUBLISH=%s, and RELAY_MODE=auto or wal), and change to keep once %s shows "+
			"that the relay streams", last.AfterPublish, t.outbox.Command("status"))
	}
	if column := DroppedMark(ctx, conn, t.outbox, info); column != "" {
		remedy = fmt.Sprintf("restore the column %q if it was dropped, which resends all rows (docs/operate/migrations.md#a-dropped-column); %s",
			column, remedy)
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("the last relay was polling table %s, and RELAY_AFTER_PUBLISH=keep without a published_at column cannot tell which rows remain",
			t.outbox.Table),
		Remedy: remedy + " (docs/migrate/preparing-for-mark.md#returning-to-keep)",
	}
}

// Succeeding returns the settings that a leader stores in place of the last ones. If leavesKeep is set, keep remains
// stored until LeaveKeep.
func (s Settings) Succeeding(last Settings, leavesKeep bool, now time.Time) Settings {
	s.Marking = last.Marking
	if leavesKeep {
		s.AfterPublish = last.AfterPublish
	}
	if leavesKeep || s.Keeps() && last.AfterPublish == string(checkpoint.Mark) {
		s.Changed = now
	}
	return s
}

// Latest combines the records of two shards.
func (m Marking) Latest(other Marking) Marking {
	if other.Since.After(m.Since) {
		m.Since = other.Since
	}
	if other.Changed.After(m.Changed) {
		m.Changed = other.Changed
	}
	return m
}
