package table

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/rowstatus"
	"walrelay/postgres"
)

// dependsOnRow reports whether an error of the relay's UPDATE or DELETE might not occur with another row.
func (o *Outbox) dependsOnRow(ctx context.Context, conn *pgx.Conn, err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return false
	}
	if pg.Routine == "exec_stmt_raise" { // RAISE in PL/pgSQL, which can choose any SQLSTATE
		return true
	}

	switch pg.Code[:2] {
	case postgres.ClassIntegrityConstraint:
		inTrigger := pg.Where != ""
		return inTrigger || !o.MarksRows() || !o.rejectsEveryMark(ctx, conn, pg)
	case postgres.ClassPLpgSQL, postgres.ClassCheckOption, postgres.ClassDataException, postgres.ClassExternalRoutine, postgres.ClassExternalInvocation:
		return true
	}
	return postgres.HasCode(err, pgerrcode.CaseNotFound, pgerrcode.CardinalityViolation, pgerrcode.FunctionExecutedNoReturnStatement)
}

// constraintReadsOnlySQL tells whether check or foreign key $3 of table $1.$2 reads only the columns $4.
const constraintReadsOnlySQL = `/* walrelay:constraint-columns */
SELECT coalesce(c.conkey, '{}') <@ ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = t.oid AND attname = ANY ($4::text[]))
FROM pg_constraint c JOIN pg_class t ON t.oid = c.conrelid JOIN pg_namespace n ON n.oid = t.relnamespace
WHERE n.nspname = $1 AND t.relname = $2 AND c.conname = $3 AND c.contype IN ('c', 'f')`

// rejectsEveryMark reports whether the values of a mark, which are the same in every row, violate the constraint whatever
// the other columns hold. It reports false if the catalog cannot be read, which leaves the decision to a pending row.
func (o *Outbox) rejectsEveryMark(ctx context.Context, conn *pgx.Conn, violation *pgconn.PgError) bool {
	marked := append(StatusColumns(o.Published), o.Columns.PublishedAt)
	if violation.Code == pgerrcode.NotNullViolation {
		return slices.Contains(marked, violation.ColumnName)
	}
	if violation.Code == pgerrcode.CheckViolation && violation.ConstraintName == "" { // no partition accepts the new values
		return true
	}

	var only bool
	err := postgres.Query(ctx, conn, constraintReadsOnlySQL, violation.SchemaName, violation.TableName, violation.ConstraintName, marked).Scan(&only)
	return err == nil && (only || o.checkFoldsToFalse(ctx, conn, violation))
}

// markedRowSQL returns the expression of check $3 of table $1.$2, and a select list of its columns in which those named
// in $4 have the values $5.
const markedRowSQL = `/* walrelay:marked-row */
SELECT pg_get_expr(c.conbin, c.conrelid), (
  SELECT string_agg(CASE WHEN m.name IS NULL THEN quote_ident(a.attname)
                         ELSE format('%L::%s AS %I', m.value, format_type(a.atttypid, a.atttypmod), a.attname) END, ', ')
  FROM pg_attribute a LEFT JOIN unnest($4::text[], $5::text[]) m (name, value) ON m.name = a.attname
  WHERE a.attrelid = t.oid AND a.attnum = ANY (c.conkey))
FROM pg_constraint c JOIN pg_class t ON t.oid = c.conrelid JOIN pg_namespace n ON n.oid = t.relnamespace
WHERE n.nspname = $1 AND t.relname = $2 AND c.conname = $3 AND c.contype = 'c'`

// checkFoldsToFalse puts the values of a mark into the violated check, and reports whether the planner reduces it to false.
func (o *Outbox) checkFoldsToFalse(ctx context.Context, conn *pgx.Conn, violation *pgconn.PgError) bool {
	columns := []string{o.Columns.PublishedAt}
	values := []*string{new("now")}
	published, _ := rowstatus.Parse(o.Published) // readModel has reported any error
	for _, s := range published {
		columns = append(columns, s.Name)
		values = append(values, s.Values[0])
	}

	var check, list string
	err := postgres.Query(ctx, conn, markedRowSQL, violation.SchemaName, violation.TableName, violation.ConstraintName, columns, values).Scan(&check, &list)
	if err != nil {
		return false
	}

	plan, err := postgres.QuerySimple(ctx, conn.PgConn(), fmt.Sprintf(
		"/* walrelay:fold-check */ EXPLAIN (COSTS OFF) SELECT FROM (SELECT %s FROM %s) marked WHERE (%s) IS NOT FALSE", list, o.Table.SQL(), check))
	return err == nil && slices.ContainsFunc(plan, func(line []string) bool { return line[0] == "  One-Time Filter: false" })
}
