package deadletter

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
)

// The dead-letter table is created with the types of the outbox. An ORM changes an enum by replacing the type, and
// cannot drop the old one while this table uses it. As text, such a column gives the same records: see readType.

// EnumProblem describes a dead-letter table that needs its EnumConversion.
const EnumProblem = "uses an enum type, so a migration that replaces or drops that type would fail"

// EnumConversionSQL returns a query for the statement that converts the enum columns of a table to text, or NULL if it has
// none. Arrays and domains count as their enum. The ids keep their type, because they are compared with those of the outbox.
func EnumConversionSQL(name outbox.Table, columns outbox.Columns) string {
	return fmt.Sprintf(`with recursive used (attnum, attname, type) as (
      select attnum, attname, atttypid from pg_attribute where attrelid = to_regclass(%[1]s) and attname not in (%[2]s, %[3]s)
      union all
      select attnum, attname, case typtype when 'd' then typbasetype else typelem end from used join pg_type t on t.oid = used.type
    )
    select 'ALTER TABLE ' || %[1]s || string_agg(
      format(' ALTER %%1$I TYPE text USING %[4]s', attname), ',' order by attnum)
    from used join pg_type t on t.oid = used.type where typtype = 'e'`,
		postgres.Literal(name.SQL()), postgres.Literal(columns.ID), postgres.Literal(columns.EventID), printSQL("%1$I"))
}

// EnumConversion returns the result of EnumConversionSQL, or "". It needs no privilege on the table, which may be missing.
func EnumConversion(ctx context.Context, conn *pgx.Conn, name outbox.Table, columns outbox.Columns) (statement string, err error) {
	if err := postgres.Query(ctx, conn, "select coalesce(("+EnumConversionSQL(name, columns)+"), '')").Scan(&statement); err != nil {
		return "", fmt.Errorf("look for enum columns in %s: %w", name, err)
	}
	return statement, nil
}
