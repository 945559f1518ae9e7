package state

import (
	"cmp"
	"context"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/rowstatus"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Selection records which rows the last leader took for pending, and where it marked them. It is zero with keep.
// Releases up to 0.8.0 store none.
type Selection struct {
	Pending    string `json:"pending,omitempty"`     // in the syntax of OUTBOX_PENDING
	MarkColumn string `json:"mark_column,omitempty"` // empty if the table has no published_at column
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

// pendingColumns returns the columns of the pending condition. Releases up to 0.8.0 store none, so that of o is assumed.
func (s Selection) pendingColumns(o *table.Outbox) []string {
	if s.Pending == "" {
		s = Selection{Pending: cmp.Or(o.Pending, o.Columns.PublishedAt), MarkColumn: o.Columns.PublishedAt}
	}
	if s.Pending == s.MarkColumn {
		return []string{s.MarkColumn}
	}
	return table.StatusColumns(s.Pending)
}

// CheckOwnMarks refuses settings that make rows pending which a relay has marked in the column that walrelay migrate mark
// has added. With the last leader's Selection, such a row is one that an operator has reset to send it again.
// It checks nothing with RELAY_AFTER_PUBLISH=keep.
func CheckOwnMarks(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	if len(o.IgnoredMarks(info)) == 0 {
		return nil
	}

	var last Settings
	_, why, err := For(o).CheckAccess(ctx, conn)
	if err == nil && why == "" {
		last, err = SettingsOf(o).Read(ctx, conn, info)
	}
	if err != nil && !postgres.IsUnreadable(err) && !postgres.HasCode(err, pgerrcode.InvalidTextRepresentation) { // invalid JSON, which the next leader replaces
		return err
	}
	if last.Pending != "" && last.Selection.Equal(SelectionOf(o, info)) {
		return nil
	}

	return o.CheckIgnoredMarks(ctx, conn, info)
}

// DroppedMark returns a column by which the last leader of any shard selected pending rows with mark, and which the table
// no longer has. It returns "" if there is none, or if the state is unreadable.
func DroppedMark(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) string {
	if _, why, err := For(o).CheckAccess(ctx, conn); err != nil || why != "" { // a failed read would abort the caller's transaction
		return ""
	}

	all, _ := SettingsOf(o).ReadRecords(ctx, conn, info) // empty after an error
	for _, last := range all {
		if last.AfterPublish != string(checkpoint.Mark) {
			continue
		}

		for _, column := range last.pendingColumns(o) {
			if column != decoder.None && !info.HasColumn(column) {
				return column
			}
		}
	}
	return ""
}
