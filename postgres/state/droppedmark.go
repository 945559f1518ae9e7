package state

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/postgres/table"
)

// DroppedMark returns a column by which the last leader of any shard selected pending rows with mark, and which the table
// no longer has. It returns "" if there is none, or if the state is unreadable.
func DroppedMark(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) string {
	if _, why, err := For(o).CheckAccess(ctx, conn); err != nil || why != "" { // a failed read would abort the caller's transaction
		return ""
	}

	all, _ := For(o).ReadRecords(ctx, conn, info) // empty after an error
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
