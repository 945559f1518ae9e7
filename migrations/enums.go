package migrations

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/deadletter/writesql"
	"walrelay/postgres/searchpath"
)

// convertEnumsBlock returns the statement that converts the enum columns of an empty dead-letter table to text. It reads
// the catalog itself, because printed SQL also runs in other databases. The relay works with either type, so it never fails
// for a table that is busy, has another owner, or is used by a view.
func convertEnumsBlock(o Options) string {
	name := o.Table.DeadLetters()
	return searchpath.PinnedBlock(fmt.Sprintf(`-- Store enums as text in the dead-letter table, so that later migrations can replace their types. This rewrites
-- the table under an ACCESS EXCLUSIVE lock, so it is skipped unless the table is empty.
declare
  previous_timeout constant text := current_setting('lock_timeout');
  conversion constant text := (
    %[1]s);
begin
  -- A table without this column belongs to the service.
  if conversion is not null and exists (select from pg_attribute where attrelid = to_regclass(%[4]s) and attname = '%[5]s') then
    if not (select pg_has_role(relowner, 'USAGE') from pg_class where oid = to_regclass(%[4]s)) then
      raise 'another role owns it';
    end if;
    set local lock_timeout = '%[3]s';
    if not exists (select from %[2]s) then
      lock table %[2]s;
    end if;
    -- A dead letter may have arrived during the wait for the lock.
    if exists (select from %[2]s) then
      raise 'it is not empty';
    end if;
    execute conversion;
    perform set_config('lock_timeout', previous_timeout, true);
  end if;
exception when others then
  raise warning 'the dead-letter table keeps its enum types: %%', sqlerrm using hint = 'Run as its owner: ' || conversion || ';';
end;`, deadletter.EnumConversionSQL(name, o.Columns), name.SQL(), relaxLockTimeout, postgres.Literal(name.SQL()), writesql.ReasonColumn))
}

// needsEnumConversion reports whether the dead-letter table has enum columns, or will copy some from the outbox.
func needsEnumConversion(ctx context.Context, conn *pgx.Conn, o Options) (bool, error) {
	name := o.Table.DeadLetters()
	exists, err := tableExists(ctx, conn, name.SQL())
	if err != nil {
		return false, err
	}
	if !exists {
		name = o.Table
	}

	statement, err := deadletter.EnumConversion(ctx, conn, name, o.Columns)
	return statement != "", err
}

// canConvertEnums is like needsEnumConversion, but excludes a table that the conversion would skip because it has rows.
func canConvertEnums(ctx context.Context, conn *pgx.Conn, o Options) (bool, error) {
	if needed, err := needsEnumConversion(ctx, conn, o); !needed {
		return false, err
	}

	var readable, hasRows bool
	name := o.Table.DeadLetters()
	err := postgres.Query(ctx, conn, "select coalesce(has_table_privilege(to_regclass($1), 'SELECT'), false)", name.SQL()).Scan(&readable)
	if err != nil {
		return false, fmt.Errorf("look up table %s: %w", name, err)
	}
	if !readable { // the printed SQL checks for rows too
		return true, nil
	}

	if err := postgres.Query(ctx, conn, "select exists (select from "+name.SQL()+")").Scan(&hasRows); err != nil {
		return false, fmt.Errorf("look for rows in %s: %w", name, err)
	}
	return !hasRows, nil
}

// convertEnums tries the conversion if the step is that of the dead-letter table, and notes the result in it.
func convertEnums(ctx context.Context, conn *pgx.Conn, o Options, step Step) (Step, error) {
	if step.version != deadLetterVersion {
		return step, nil
	}
	if needed, err := needsEnumConversion(ctx, conn, o); !needed {
		return step, err
	}

	name := o.Table.DeadLetters()
	sql := "select " + searchpath.SetUserSQL + ";\n" + convertEnumsBlock(o) + searchpath.RepinSQL
	if err := conn.PgConn().Exec(ctx, sql).Close(); err != nil {
		return step, fmt.Errorf("convert the enum columns of %s: %w", name, err)
	}

	remaining, err := deadletter.EnumConversion(ctx, conn, name, o.Columns)
	if err != nil {
		return step, err
	}
	if remaining != "" {
		step.Notes = append(step.Notes, deadletter.EnumProblem+". To rewrite the table, run as its owner:"+postgres.ShowSQL("%s", remaining))
		return step, nil
	}

	step.Notes = slices.DeleteFunc(step.Notes, func(note string) bool { return note == foundNote })
	step.Notes = append(step.Notes, "now stores enums as text, so that your migrations can replace their types")
	return step, nil
}
