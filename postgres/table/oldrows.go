package table

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Rows that predate the OrderColumn all have the value 0 in it. Its index then orders them by their integer id
// or by created_at. Failing that, their order comes from system columns, which cannot be indexed.

// UnsortedSample is the number of rows that HasUnsortedRows reads. Fewer are cheap enough to sort for each batch.
const UnsortedSample = 10_000

// MayHaveUnsortedRows reports whether the table has a shape for which HasUnsortedRows can be true.
func (m Model) MayHaveUnsortedRows() bool { return m.numbered && !m.integerID }

// HasUnsortedRows reports whether UnsortedSample pending rows predate the OrderColumn, and half of those have the same
// time or none. A query for the first pending rows would then have to sort that whole group, however large it is.
func (o *Outbox) HasUnsortedRows(ctx context.Context, conn *pgx.Conn, info Info) (found bool, err error) {
	if !info.Model.MayHaveUnsortedRows() {
		return false, nil
	}

	created := "NULL::timestamptz"
	if info.HasColumn(o.Columns.CreatedAt) {
		created = postgres.Ident(o.Columns.CreatedAt)
	}

	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:unsorted */
SELECT coalesce(sum(n) = %[1]d AND max(n) >= %[1]d / 2, false)
FROM (SELECT count(*) FROM (SELECT %[2]s FROM %[3]s l WHERE %[4]s AND %[5]s = 0 LIMIT %[1]d) sample (at) GROUP BY at) groups (n)`,
		UnsortedSample, created, o.Table.SQL(), o.PendingSQL(info), OrderColumn)).Scan(&found)
	if err != nil {
		return false, fmt.Errorf("look for rows that predate %s: %w", OrderColumn, err)
	}
	return found, nil
}
