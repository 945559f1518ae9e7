package table

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

// Discard is how an operator discards an unpublishable event. It is zero if the row offers no way.
type Discard struct {
	SQL     string
	Deletes bool   // SQL deletes the row, which does not remove its event from the WAL
	note    string // why the failure was not recorded in the row, if it was not
}

// Remedy returns the statement and the note for a message, or "" if there is no statement.
func (d Discard) Remedy() string {
	if d.SQL == "" {
		return ""
	}
	return postgres.ShowSQL("%s", d.SQL) + d.note
}

// CheckDiscarded reports whether an operator has discarded an unpublishable event by marking its
// row. If not, it records why in the row's failure columns, if any, and returns the statement that
// marks the row, or deletes it if published rows are deleted and no column can mark one.
func (o *Outbox) CheckDiscarded(ctx context.Context, row checkpoint.Row, why error) (discarded bool, remedy Discard, err error) {
	if !row.IsComplete() {
		return false, Discard{}, nil
	}

	conn, err := postgres.Connect(ctx, o.Database, 0)
	if err != nil {
		return false, Discard{}, err
	}
	defer conn.Close(ctx)

	return o.CheckDiscardedOn(ctx, conn, row, why)
}

// CheckDiscardedOn is CheckDiscarded on the given connection.
func (o *Outbox) CheckDiscardedOn(ctx context.Context, conn *pgx.Conn, row checkpoint.Row, why error) (discarded bool, remedy Discard, err error) {
	if !row.IsComplete() {
		return false, Discard{}, nil
	}

	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	info, err := o.Describe(ctx, conn)
	if err != nil {
		return false, Discard{}, err
	}

	id, secondary := row.Keys()
	match := info.Model.Keys.MatchSQL("$1", "$2") + o.GuardSQL("AND")
	var marked bool
	err = conn.QueryRow(ctx, fmt.Sprintf("/* walrelay:given-up */ SELECT (%s) IS NOT TRUE FROM %s WHERE %s", info.Model.PendingSQL(""), o.Table.SQL(), match),
		id, secondary).Scan(&marked)
	switch {
	case errors.Is(err, pgx.ErrNoRows), postgres.HasCode(err, pgerrcode.UndefinedColumn, pgerrcode.InsufficientPrivilege):
		// keep requires neither the columns nor SELECT
		return false, Discard{}, nil
	case err != nil:
		return false, Discard{}, fmt.Errorf("look for the row of event %s: %w", row.Event(), err)
	case marked:
		return true, Discard{}, nil
	}

	note := ""
	if err := o.noteFailure(ctx, conn, info, row, why); err != nil {
		note = "the failure was not recorded in the row: " + postgres.InlineSQL(err.Error())
	}

	where := postgres.Ident(o.Columns.ID) + " = " + literalID(id)
	if keys := info.Model.Keys; !info.hasUniqueID() && keys.SecondaryKey != keys.ID { // the id alone could also select an unpublished event
		where += " AND " + postgres.Ident(keys.SecondaryKey.Name) + " = " + postgres.ShowLiteral(secondary)
	}

	switch {
	case info.MarkSQL() != "":
		remedy = Discard{SQL: fmt.Sprintf("UPDATE %s SET %s WHERE %s", o.Table.SQL(), info.MarkSQL(), where), note: note}
	case o.AfterPublish == checkpoint.Delete:
		remedy = Discard{SQL: fmt.Sprintf("DELETE FROM %s WHERE %s", o.Table.SQL(), where), Deletes: true}
	}
	return false, remedy, nil
}

// noteFailure increments the row's attempts and stores the error, if the table has these columns.
func (o *Outbox) noteFailure(ctx context.Context, conn *pgx.Conn, info Info, row checkpoint.Row, why error) error {
	id, secondary := row.Keys()
	where := info.Model.Keys.MatchSQL("$1", "$2") + o.GuardSQL("AND")
	if !info.Model.HasIntegerID() {
		// Polling orders rows with equal creation times by system columns that an UPDATE changes.
		// Update the row only if no other pending row has the same creation time.
		tied := ""
		if info.HasColumn(o.Columns.CreatedAt) {
			tied = fmt.Sprintf(" AND l.%[1]s = t.%[1]s", postgres.Ident(o.Columns.CreatedAt))
		}
		if info.Model.HasOrderColumn() {
			tied += fmt.Sprintf(" AND l.%[1]s = t.%[1]s", OrderColumn)
		}

		column := postgres.Ident(o.Columns.ID)
		where += fmt.Sprintf(" AND NOT EXISTS (SELECT FROM %s l WHERE %s AND %s%s)",
			o.Table.SQL(), info.Model.PendingSQL("l"), info.Model.Keys.ID.Operators.Compare("l."+column, "<>", "t."+column), tied)
	}

	var denied []string
	for _, set := range []struct{ column, value string }{
		{o.Columns.Attempts, "coalesce(" + postgres.Ident(o.Columns.Attempts) + ", 0) + 1"},
		{o.Columns.Error, postgres.Literal(why.Error())},
	} {
		if !info.HasColumn(set.column) {
			continue
		}

		tag, err := postgres.Write(ctx, conn, fmt.Sprintf("/* walrelay:failure */ UPDATE %s t SET %s = %s WHERE %s",
			o.Table.SQL(), postgres.Ident(set.column), set.value, where), id, secondary)
		switch {
		case postgres.IsPermissionDenied(err):
			denied = append(denied, postgres.Ident(set.column))
		case err != nil:
			return err
		case tag.RowsAffected() == 0 && !info.Model.HasIntegerID():
			return errors.New("an UPDATE would change its order among the pending rows")
		}
	}

	if len(denied) > 0 {
		return o.PrivilegeError("UPDATE ("+strings.Join(denied, ", ")+")", nil)
	}

	return nil
}

// literalID formats a row id as an SQL literal, without quotes if it is an integer.
func literalID(id string) string {
	if _, err := strconv.ParseInt(id, 10, 64); err == nil {
		return id
	}
	return postgres.ShowLiteral(id)
}
