package table

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/plain"
	"walrelay/postgres"
)

// MarkComment is the comment of a published_at column that "walrelay migrate mark" has added.
const MarkComment = "When walrelay published the row"

// HasOwnMarks reports whether the column has the MarkComment.
func (info Info) HasOwnMarks(column string) bool { return slices.Contains(info.OwnMarks, column) }

// IgnoredMarks returns the columns with the MarkComment in which a pending row can have a value.
func (o *Outbox) IgnoredMarks(info Info) []string {
	if o.AfterPublish == checkpoint.Keep {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(info.OwnMarks), func(column string) bool {
		return o.Pending == "" && column == o.Columns.PublishedAt || slices.Contains(StatusColumns(o.Pending), column)
	})
}

// CheckIgnoredMarks returns a *postgres.FatalError if a pending row has a value in one of the IgnoredMarks.
func (o *Outbox) CheckIgnoredMarks(ctx context.Context, conn *pgx.Conn, info Info) error {
	for _, column := range o.IgnoredMarks(info) {
		var ignored bool
		err := postgres.Query(ctx, conn, fmt.Sprintf("/* walrelay:own-marks */ SELECT EXISTS (SELECT FROM %s WHERE %s AND %s IS NOT NULL)",
			o.Table.SQL(), o.PendingSQL(info), postgres.Ident(column))).Scan(&ignored)
		if err != nil {
			return fmt.Errorf("look for pending rows in which %s is set: %w", column, err)
		}
		if ignored {
			return o.ignoredMarksError(info, column)
		}
	}
	return nil
}

func (o *Outbox) ignoredMarksError(info Info, column string) error {
	setting := "OUTBOX_COLUMN_PUBLISHED_AT=" + plain.Quote(o.Columns.PublishedAt)
	remedy := "set OUTBOX_COLUMN_PUBLISHED_AT=" + plain.Quote(column)
	if o.Pending != "" {
		setting = "OUTBOX_PENDING=" + plain.Quote(o.Pending)
		remedy = "set OUTBOX_PENDING=" + plain.Quote(o.Pending+","+column) + "; or, if you have reset their status to send them again, run" +
			postgres.ShowSQL("UPDATE %s SET %s = NULL WHERE %s", o.Table.SQL(), postgres.Ident(column), info.Model.PendingSQL(""))
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("a relay has marked rows of table %s as published in column %q, but with %s they are pending, and would be published again",
			o.Table, column, setting),
		Remedy: remedy,
	}
}
