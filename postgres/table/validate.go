package table

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
)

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

// CheckPrivileges checks that the role can settle the rows that it publishes.
func (o *Outbox) CheckPrivileges(info Info) error {
	all := []error{o.CheckSchema(info)}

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
	if len(lacks) > 0 && o.ChangesRows() {
		all = append(all, o.PrivilegeError(strings.Join(lacks, ", "), nil))
	}

	for _, name := range info.hidden {
		all = append(all, o.HiddenRowsError(name))
	}
	return postgres.Join(all...)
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

// RestrictedTables returns the unqualified names of the tables in which row-level security hides
// rows from the role. CheckPrivileges reports one error for each, after all others.
func (info Info) RestrictedTables() []string { return info.hidden }

// HasKeyIndex reports whether an index starts with the row id or the event id, as marking requires.
func (info Info) HasKeyIndex() bool { return len(info.indexed) > 0 }

// IsIndexed reports whether the row id or event id column with this name leads an index.
func (info Info) IsIndexed(column string) bool { return slices.Contains(info.indexed, column) }

// CheckSnapshot verifies that the role can read every row. Streaming alone does not require that.
func (o *Outbox) CheckSnapshot(ctx context.Context, conn *pgx.Conn, info Info) error {
	var readable, filtered bool
	err := postgres.Prepared(ctx, conn, "/* walrelay:snapshot-check */ SELECT has_table_privilege($1::oid, 'SELECT'), row_security_active($1::oid)",
		info.TableOID).Scan(&readable, &filtered)
	switch {
	case err != nil:
		return fmt.Errorf("check the privileges on %s: %w", o.Table, err)
	case !readable:
		return o.PrivilegeError("SELECT", nil)
	case filtered:
		return &postgres.FatalError{
			Reason: fmt.Sprintf("row-level security on %s could hide rows from the initial snapshot (RELAY_EXISTING_ROWS=publish)", o.Table),
			Remedy: postgres.ShowSQL("ALTER ROLE %s BYPASSRLS", postgres.Ident(o.Database.User)),
		}
	}
	return nil
}

// CheckSkippable returns a *postgres.FatalError if the table has no column that RELAY_EXISTING_ROWS=skip could set.
func (o *Outbox) CheckSkippable(info Info) error {
	if info.MarkSQL() != "" {
		return nil
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("RELAY_EXISTING_ROWS=skip marks rows, and table %s has no column %q", o.Table, o.Columns.PublishedAt),
		Remedy: "delete the rows to skip and unset RELAY_EXISTING_ROWS, or add the column",
	}
}
