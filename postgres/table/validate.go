package table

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
)

// CheckTable checks that the table's structure suits the settings. It ignores privileges.
func (o *Outbox) CheckTable(ctx context.Context, conn *pgx.Conn, info Info) error {
	return postgres.Join(o.checkTable(ctx, conn, info)...)
}

func (o *Outbox) checkTable(ctx context.Context, conn *pgx.Conn, info Info) (all []error) {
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
				problem = o.missingColumnError(shape)
			}
			if shape.Column == o.Columns.ID {
				problem.Remedy = strings.TrimPrefix(problem.Remedy+"; "+o.addIDRemedy(info), "; ")
			}
		}
		all = append(all, problem)
	}

	all = append(all, info.problems...)
	cannotMark := o.marksRows() && info.MarkSQL() == ""
	if len(info.problems) > 0 || (cannotMark && len(info.ownMarks) == 0) { // markRemedy finds a renamed column by its comment
		if err := o.CheckDroppedMark(ctx, conn, info); err != nil {
			return append(all, err)
		}
	}

	if !o.changesRows() {
		return all
	}
	if !invalid[o.Columns.ID] && len(info.indexed) == 0 {
		report(postgres.ShowSQL("%s", IndexIDSQL(o.Table, info.Kind, postgres.Ident(o.Columns.ID))),
			"table %s has no index that starts with %s: marking or deleting a row would scan the whole table", o.Table, o.keyNames())
	}

	if cannotMark && len(info.problems) == 0 {
		if o.Columns.PublishedAt == decoder.None {
			report(o.markRemedy(ctx, conn, info),
				"RELAY_AFTER_PUBLISH=mark cannot mark the rows of %s, because OUTBOX_COLUMN_PUBLISHED_AT is %q", o.Table, decoder.None)
		} else {
			report(o.markRemedy(ctx, conn, info), "table %s has no column %q to mark rows with", o.Table, o.Columns.PublishedAt)
		}
	}

	return all
}

// keyNames lists the columns by which a row can be looked up, for an error message.
func (o *Outbox) keyNames() string {
	if o.Columns.EventID == decoder.None {
		return o.Columns.ID
	}
	return o.Columns.ID + " or " + o.Columns.EventID
}

// addIDRemedy explains how to add a row id column.
func (o *Outbox) addIDRemedy(info Info) string {
	id := o.Columns.ID
	if id == decoder.None {
		id = "row_id"
	}
	id = info.unusedName(id)
	return "or add one, which numbers the existing rows in physical order rather than insertion order:" +
		postgres.ShowSQL("%s", AddIDSQL(o.Table, info.Kind, postgres.Ident(id))) + "and set OUTBOX_COLUMN_ID=" + plain.Quote(id)
}

// CheckStreamable returns a ModeError if the table is unlogged or has a child that cannot be streamed.
func (o *Outbox) CheckStreamable(info Info) error {
	if info.logged {
		return o.CheckChild(info.child)
	}

	return &postgres.ModeError{
		Cause:  postgres.CauseUnlogged,
		Reason: fmt.Sprintf("table %s is unlogged, so it cannot be streamed and is emptied if PostgreSQL crashes", o.Table),
		Remedy: postgres.ShowSQL("ALTER TABLE %s SET LOGGED", o.Table.SQL()),
	}
}

// TimestampColumns returns the unmapped, nullable timestamp columns without a default. Another
// publisher may use one of them to mark rows.
func (o *Outbox) TimestampColumns(ctx context.Context, conn *pgx.Conn, info Info) ([]string, error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:times */
SELECT attname::text FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped AND NOT attnotnull AND NOT atthasdef
  AND atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype) AND attname NOT IN ($2, $3) ORDER BY attnum`,
		info.TableOID, o.Columns.CreatedAt, o.Columns.PublishedAt)
	names, err := postgres.Collect(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("read the table's columns: %w", err)
	}
	return names, nil
}

// privileges holds the relay role's privileges on the table.
type privileges struct {
	use    bool // USAGE on the schema
	read   bool
	mark   bool // UPDATE on the published_at column
	lock   bool // UPDATE on any column, which FOR UPDATE requires
	delete bool
}

// CheckSchema checks that the role has USAGE on the schema of the outbox.
func (o *Outbox) CheckSchema(info Info) error {
	if info.can.use {
		return nil
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("role %q lacks USAGE on schema %q", o.Database.User, o.Table.Schema),
		Remedy: postgres.ShowSQL("GRANT USAGE ON SCHEMA %s TO %s", postgres.Ident(o.Table.Schema), postgres.Ident(o.Database.User)),
	}
}

// checkPrivileges checks that the role can settle the rows that it publishes.
func (o *Outbox) checkPrivileges(info Info) (all []error) {
	if err := o.CheckSchema(info); err != nil {
		all = append(all, err)
	}

	update := "UPDATE"
	if info.HasPublishedAt {
		update = fmt.Sprintf("UPDATE (%s)", postgres.Ident(o.Columns.PublishedAt))
	}

	var lacks []string
	if !info.can.read {
		lacks = append(lacks, "SELECT")
	}
	if !info.can.lock || o.AfterPublish == checkpoint.Mark && info.HasPublishedAt && !info.can.mark {
		lacks = append(lacks, update)
	}
	if o.AfterPublish == checkpoint.Delete && !info.can.delete {
		lacks = append(lacks, "DELETE")
	}
	if len(lacks) > 0 && o.changesRows() {
		all = append(all, o.PrivilegeError(strings.Join(lacks, ", "), nil))
	}

	for _, name := range info.hidden {
		all = append(all, o.HiddenRowsError(name))
	}
	return all
}

// HiddenRowsError reports that row-level security hides rows of a table in the schema of the outbox.
func (o *Outbox) HiddenRowsError(name string) *postgres.FatalError {
	user := o.Database.User
	table := pgx.Identifier{o.Table.Schema, name}.Sanitize()
	return &postgres.FatalError{
		Reason: fmt.Sprintf("row level security hides rows of table %s.%s from role %q", o.Table.Schema, name, user),
		Remedy: postgres.ShowSQL("ALTER ROLE %s BYPASSRLS", postgres.Ident(user)) + "or exempt the role from restrictive policies, and run" +
			postgres.ShowSQL("CREATE POLICY walrelay ON %s TO %s USING (true)", table, postgres.Ident(user)),
	}
}

// PrivilegeError reports a missing privilege on the table, with the GRANT that fixes it.
func (o *Outbox) PrivilegeError(privilege string, err error) error {
	return &postgres.FatalError{
		Reason: fmt.Sprintf("role %q lacks %s on table %s", o.Database.User, privilege, o.Table),
		Remedy: postgres.ShowSQL("GRANT %s ON %s TO %s", privilege, o.Table.SQL(), postgres.Ident(o.Database.User)),
		Err:    err,
	}
}

// CheckPrivileges runs only the privilege checks of Inspect.
func (o *Outbox) CheckPrivileges(info Info) error { return postgres.Join(o.checkPrivileges(info)...) }

// RestrictedTables returns the unqualified names of the tables in which row-level security hides
// rows from the role. CheckPrivileges reports one error for each, after all others.
func (info Info) RestrictedTables() []string { return info.hidden }

// HasKeyIndex reports whether an index starts with the row id or the event id, as marking requires.
func (info Info) HasKeyIndex() bool { return len(info.indexed) > 0 }
