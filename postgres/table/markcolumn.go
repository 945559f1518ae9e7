package table

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/plain"
	"walrelay/postgres"
)

// MarkComment is the comment of a published_at column that "walrelay migrate mark" has added.
const MarkComment = "When walrelay published the row"

// HasOwnMarks reports whether the column has the MarkComment.
func (info Info) HasOwnMarks(column string) bool { return slices.Contains(info.ownMarks, column) }

// markRemedy explains how to provide a published_at column. It prints no DDL: a default that marks the existing
// rows would also mark those that wait in the slot, which could then be neither dead-lettered nor polled.
func (o *Outbox) markRemedy(ctx context.Context, conn *pgx.Conn, info Info) string {
	if len(info.ownMarks) > 0 {
		return fmt.Sprintf("set OUTBOX_COLUMN_PUBLISHED_AT=%s, the column that %s has added", plain.Quote(info.ownMarks[0]), o.Command("migrate mark"))
	}

	remedy := "set OUTBOX_COLUMN_PUBLISHED_AT to an existing column"
	if times, err := o.TimestampColumns(ctx, conn, info); err == nil && len(times) > 0 {
		remedy = fmt.Sprintf("set OUTBOX_COLUMN_PUBLISHED_AT=%s if that column records when a row was published", strings.Join(times, " or ="))
	}

	remedy += "; or run " + o.Command("migrate mark") + " as the table's owner to add the column, and apply any settings that it prints"
	if o.HadRelay != nil && o.HadRelay(ctx, conn, o, info) {
		return remedy
	}

	return remedy + ", with RELAY_EXISTING_ROWS=skip if another publisher has sent the existing rows; " +
		"or set RELAY_AFTER_PUBLISH=delete, which publishes all existing rows; or " + o.inspectAdvice()
}

// CheckDroppedMark returns a *postgres.FatalError if the table has lost the column that showed which rows a relay has published.
// Only the operator can know whether the slot holds all the others, so the remedy leaves the choice.
func (o *Outbox) CheckDroppedMark(ctx context.Context, conn *pgx.Conn, info Info) error {
	if o.DroppedMark == nil {
		return nil
	}
	column := o.DroppedMark(ctx, conn, o, info)
	if column == "" {
		return nil
	}

	renamed := "if it was renamed, use its new name in the settings"
	if times, err := o.TimestampColumns(ctx, conn, info); err == nil && len(times) > 0 && column == o.Columns.PublishedAt {
		renamed += ", such as OUTBOX_COLUMN_PUBLISHED_AT=" + strings.Join(times, " or =")
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("table %s no longer has the column %q, which showed the pending rows, and adding it again resends all rows, after newer events",
			o.Table, column),
		Remedy: renamed + "; otherwise read docs/operate/migrations.md#a-dropped-column " +
			"before a relay starts, which explains when RELAY_AFTER_PUBLISH=keep can avoid the duplicates",
	}
}

// IgnoredMarks returns the columns with the MarkComment in which a pending row can have a value.
func (o *Outbox) IgnoredMarks(info Info) []string {
	if o.AfterPublish == checkpoint.Keep {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(info.ownMarks), func(column string) bool {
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
