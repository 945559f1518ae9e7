package migrations

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
	"walrelay/postgres/searchpath"
)

// relaxedHeadersCheck is the constraint of a new table, as a format string. Releases up to 0.7.0 created a strict one,
// which rejects the null and [] that ORMs and PHP write for no headers.
const relaxedHeadersCheck = "check (jsonb_typeof(%[1]s) = 'object' or %[1]s in ('null', '[]'))"

// relaxLockTimeout is short because the service's inserts queue behind the ALTER TABLE, and the change is optional.
const relaxLockTimeout = "500ms"

const (
	strictHeadersNote    = "rejects null and [] as headers"
	relaxableHeadersNote = strictHeadersNote + ": walrelay migrate up makes it accept them"
)

// relaxHeadersSQL returns the statement that replaces the strict check, or "" if the table does not have it. NOT VALID
// avoids a scan, which could find nothing: the existing rows have passed the stricter check. A check with another name
// than PostgreSQL generates is the user's own.
func relaxHeadersSQL(ctx context.Context, conn *pgx.Conn, o Options) (string, error) {
	var name string
	err := conn.QueryRow(ctx, `select conname from pg_constraint where conrelid = to_regclass($1) and contype = 'c' and coninhcount = 0
		and pg_get_constraintdef(oid) = format('CHECK ((jsonb_typeof(%I) = ''object''::text))', $2::text) and conname = $3`,
		o.Table.SQL(), o.Columns.Headers, generatedCheckName(o.Table.Name, o.Columns.Headers)).Scan(&name)
	if errors.Is(err, pgx.ErrNoRows) {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("look up the check constraint on the headers: %w", err)
	}

	check := fmt.Sprintf(relaxedHeadersCheck, postgres.Ident(o.Columns.Headers))
	return fmt.Sprintf("alter table %s drop constraint %s, add constraint %[2]s %s not valid;", o.Table.SQL(), postgres.Ident(name), check), nil
}

// generatedCheckName returns the name that PostgreSQL gives to an unnamed check on a column. It shortens the longer of
// the two parts until the name fits into 63 bytes, and then drops any incomplete character.
func generatedCheckName(table, column string) string {
	const room = 63 - len("__check")
	for len(table)+len(column) > room {
		if len(table) > len(column) {
			table = table[:len(table)-1]
		} else {
			column = column[:len(column)-1]
		}
	}
	return strings.ToValidUTF8(table+"_"+column+"_check", "")
}

// relaxHeadersBlock returns the result of relaxHeadersSQL as it is printed. It restores lock_timeout, because a
// migration tool may continue the transaction.
func relaxHeadersBlock(sql string) string {
	return searchpath.PinnedBlock(fmt.Sprintf(`-- Accept null and [] as headers, which some libraries write for no headers. This takes an ACCESS EXCLUSIVE
-- lock until the transaction ends, but does not scan the table. Inserts queue behind a waiting ALTER TABLE, so
-- the wait for the lock is short. If it times out, run the migration again.
declare
  previous_timeout constant text := current_setting('lock_timeout');
begin
  set local lock_timeout = '%s';
  %s
  perform set_config('lock_timeout', previous_timeout, true);
end;`, relaxLockTimeout, sql))
}

// describeHeadersCheck returns a note if the step is that of the table, and the table has the strict check.
func describeHeadersCheck(ctx context.Context, conn *pgx.Conn, o Options, step Step) ([]string, error) {
	if step.version != tableVersion {
		return nil, nil
	}

	sql, err := relaxHeadersSQL(ctx, conn, o)
	switch {
	case sql == "":
		return nil, err
	case step.State == Applied:
		return []string{relaxableHeadersNote}, nil
	}
	return []string{strictHeadersNote + "; to accept them, run:" + postgres.ShowSQL("%s", strings.TrimSuffix(sql, ";"))}, nil
}

// relaxHeadersCheck replaces the strict check of a table that Up has created, and returns a note on the result. The relay
// works with either check, so a busy table or a role that does not own it is no error.
func relaxHeadersCheck(ctx context.Context, conn *pgx.Conn, o Options, step Step) ([]string, error) {
	if step.version != tableVersion || step.State != Applied {
		return describeHeadersCheck(ctx, conn, o, step)
	}

	sql, err := relaxHeadersSQL(ctx, conn, o)
	if sql == "" {
		return nil, err
	}

	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, "set local lock_timeout = '"+relaxLockTimeout+"'"); err != nil {
			return err
		}
		return conn.PgConn().Exec(ctx, "select "+searchpath.SetUserSQL+";\n"+searchpath.PinnedBlock(sql)+"\n;"+searchpath.RepinSQL).Close()
	})
	if err == nil {
		return []string{"now accepts null and [] as headers"}, nil
	}

	if refusal, ok := errors.AsType[*pgconn.PgError](err); ok && !conn.IsClosed() {
		return []string{fmt.Sprintf("still %s (%s): try again later, or run as its owner: %s", strictHeadersNote, refusal.Message, sql)}, nil
	}

	return nil, fmt.Errorf("replace the check constraint on the headers of %s: %w", o.Table, err)
}
