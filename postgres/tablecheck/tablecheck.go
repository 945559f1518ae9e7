// Package tablecheck checks that a relay can publish an outbox table, and gives the fix for each problem. Some fixes depend
// on what earlier relays have stored in walrelay_state. Users may not rely on this package.
package tablecheck

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/plain"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Inspect describes the table and checks that the relay can publish it. The error lists all
// problems, each with its fix.
func Inspect(ctx context.Context, conn *pgx.Conn, o *table.Outbox) (table.Info, error) {
	info, err := o.Describe(ctx, conn)
	switch {
	case err != nil:
		return info, err
	case info.TableOID == 0:
		return info, missingTableError(ctx, conn, o, info)
	case info.Standby:
		return info, errors.New(
			"the server is a standby: rows cannot be marked or deleted there; waiting for a primary (list it in DATABASE_URL with target_session_attrs=read-write)")
	}
	return info, postgres.Join(append(checkTable(ctx, conn, o, info), o.CheckPrivileges(info))...)
}

// missingTableError reports that the outbox table does not exist, and suggests candidates.
func missingTableError(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	remedy := "run " + o.Command("migrate up") + ", or set OUTBOX_TABLE to your table"
	if configured, others, err := table.Discover(ctx, conn); err == nil && len(configured)+len(others) > 0 {
		remedy += fmt.Sprintf(" (%s)", table.FormatNames(append(configured, others...)))
	}
	return &postgres.FatalError{Reason: fmt.Sprintf("table %s does not exist in database %q", o.Table, info.Database), Remedy: remedy}
}

// CheckTable checks that the table's structure suits the settings. It ignores privileges.
func CheckTable(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	return postgres.Join(checkTable(ctx, conn, o, info)...)
}

func checkTable(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) (all []error) {
	report := func(remedy, reason string, args ...any) {
		all = append(all, &postgres.FatalError{Reason: fmt.Sprintf(reason, args...), Remedy: remedy})
	}
	if kind := map[string]string{"v": "a view", "m": "a materialized view", "f": "a foreign table"}[info.Kind]; kind != "" {
		report("set OUTBOX_TABLE and DATABASE_URL to the table that the application inserts into", "%s is %s, which logical replication cannot stream", o.Table, kind)
		return all
	}

	invalid := make(map[string]bool)
	for _, err := range decoder.CheckShape(o.Table, o.Columns, info.Columns, info.Model.DecoderOptions) {
		problem := &postgres.FatalError{Reason: err.Error()}
		if shape, ok := errors.AsType[*decoder.ShapeError](err); ok {
			invalid[shape.Column] = true
			if shape.Missing {
				problem = missingColumnError(o, shape)
			}
			if shape.Column == o.Columns.ID {
				problem.Remedy = strings.TrimPrefix(problem.Remedy+"; "+addIDRemedy(o, info), "; ")
			}
		}
		all = append(all, problem)
	}

	all = append(all, info.Problems...)
	cannotMark := o.MarksRows() && info.MarkSQL() == ""
	if len(info.Problems) > 0 || (cannotMark && len(info.OwnMarks) == 0) { // markRemedy finds a renamed column by its comment
		if err := CheckDroppedMark(ctx, conn, o, info); err != nil {
			return append(all, err)
		}
	}

	if !o.ChangesRows() {
		return all
	}
	if !invalid[o.Columns.ID] && !info.HasKeyIndex() {
		report(postgres.ShowSQL("%s", table.IndexIDSQL(o.Table, info.Kind, postgres.Ident(o.Columns.ID))),
			"table %s has no index that starts with %s: marking or deleting a row would scan the whole table", o.Table, keyNames(o))
	}

	if cannotMark && len(info.Problems) == 0 {
		if o.Columns.PublishedAt == decoder.None {
			report(markRemedy(ctx, conn, o, info),
				"RELAY_AFTER_PUBLISH=mark cannot mark the rows of %s, because OUTBOX_COLUMN_PUBLISHED_AT is %q", o.Table, decoder.None)
		} else {
			report(markRemedy(ctx, conn, o, info), "table %s has no column %q to mark rows with", o.Table, o.Columns.PublishedAt)
		}
	}

	return all
}

// keyNames lists the columns by which a row can be looked up, for an error message.
func keyNames(o *table.Outbox) string {
	if o.Columns.EventID == decoder.None {
		return o.Columns.ID
	}
	return o.Columns.ID + " or " + o.Columns.EventID
}

// addIDRemedy explains how to add a row id column.
func addIDRemedy(o *table.Outbox, info table.Info) string {
	id := o.Columns.ID
	if id == decoder.None {
		id = "row_id"
	}
	id = info.UnusedName(id)
	return "or add one, which numbers the existing rows in physical order rather than insertion order:" +
		postgres.ShowSQL("%s", table.AddIDSQL(o.Table, info.Kind, postgres.Ident(id))) + "and set OUTBOX_COLUMN_ID=" + plain.Quote(id)
}

// missingColumnError reports a required column that the catalog lacks. The text of the ShapeError
// does not fit, because it describes a stream.
func missingColumnError(o *table.Outbox, missing *decoder.ShapeError) *postgres.FatalError {
	remedy := fmt.Sprintf("%s; or set %s to one of its columns (%s)", o.InspectAdvice(), missing.Variable, missing.Found)
	if missing.Column != o.Columns.ID { // see addIDRemedy
		remedy += "; or add the column as " + missing.Want
	}
	return &postgres.FatalError{Reason: fmt.Sprintf("table %s has no column %q", o.Table, missing.Column), Remedy: remedy}
}

// markRemedy explains how to provide a published_at column. It prints no DDL: a default that marks the existing
// rows would also mark those that wait in the slot, which could then be neither dead-lettered nor polled.
func markRemedy(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) string {
	if len(info.OwnMarks) > 0 {
		return fmt.Sprintf("set OUTBOX_COLUMN_PUBLISHED_AT=%s, the column that %s has added", plain.Quote(info.OwnMarks[0]), o.Command("migrate mark"))
	}

	remedy := "set OUTBOX_COLUMN_PUBLISHED_AT to an existing column"
	if times, err := o.TimestampColumns(ctx, conn, info); err == nil && len(times) > 0 {
		remedy = fmt.Sprintf("set OUTBOX_COLUMN_PUBLISHED_AT=%s if that column records when a row was published", strings.Join(times, " or ="))
	}

	remedy += "; or run " + o.Command("migrate mark") + " as the table's owner to add the column, and apply any settings that it prints"
	if state.HadRelay(ctx, conn, o, info) {
		return remedy
	}

	return remedy + ", with RELAY_EXISTING_ROWS=skip if another publisher has sent the existing rows; " +
		"or set RELAY_AFTER_PUBLISH=delete, which publishes all existing rows; or " + o.InspectAdvice()
}

// CheckDroppedMark returns a *postgres.FatalError if the table has lost the column that showed which rows a relay has published.
// Only the operator can know whether the slot holds all the others, so the remedy leaves the choice.
func CheckDroppedMark(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	column := state.DroppedMark(ctx, conn, o, info)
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

// CheckInitialSnapshot verifies that the role can take an initial snapshot, which marks its rows if the table has published_at.
func CheckInitialSnapshot(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) error {
	if !info.HasPublishedAt {
		return o.CheckSnapshot(ctx, conn, info)
	}

	marking := *o
	marking.AfterPublish = checkpoint.Mark
	_, err := Inspect(ctx, conn, &marking)
	return err
}
