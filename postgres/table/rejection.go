package table

import (
	"context"
	"errors"
	"slices"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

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
		return inTrigger || !o.marksRows() || !o.rejectsEveryMark(ctx, conn, pg)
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

// rejectsEveryMark reports whether the violated constraint reads only the columns that a mark sets, which have the same
// values in every row. It reports false if the catalog cannot be read, which leaves the decision to a pending row.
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
	return err == nil && only
}
