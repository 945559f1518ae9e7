package table

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Rows that predate the OrderColumn all have the value 0 in it. Its index then orders them by their integer id
// or by created_at. Failing that, their order comes from system columns, which cannot be indexed.

// UnsortedRowsCost describes the effect of the rows that HasUnsortedRows finds.
const UnsortedRowsCost = "the old pending rows have no integer ids or distinct times by which an index could order them, so the relay sorts them all " +
	"for each batch: millions of rows can take hours, and new events wait meanwhile"

// maxDistinctTimes is the number of times among RangeRows rows up to which the groups of equal times are expensive to sort.
const maxDistinctTimes = 10

// HasUnsortedRows reports whether RangeRows or more pending rows predate the OrderColumn, or would do so, and no index
// can order them. It serves only advice, so it reports false if its query fails or is slow.
func (o *Outbox) HasUnsortedRows(ctx context.Context, conn *pgx.Conn, info Info) bool {
	if info.Model.HasIntegerID() {
		return false
	}

	created := "NULL::timestamptz"
	if info.HasColumn(o.Columns.CreatedAt) {
		created = postgres.Ident(o.Columns.CreatedAt)
	}
	where := info.Model.PendingSQL("")
	if info.Model.HasOrderColumn() {
		where += " AND " + OrderColumn + " = 0"
	}

	var found bool
	err := postgres.WithShortTimeout(ctx, conn, func(tx pgx.Tx) error {
		return tx.QueryRow(ctx, fmt.Sprintf(`/* walrelay:unsorted */
SELECT count(*) = %[1]d AND count(DISTINCT at) <= %[2]d FROM (SELECT %[3]s FROM %[4]s WHERE %[5]s LIMIT %[1]d) t (at)`,
			RangeRows, maxDistinctTimes, created, o.Table.SQL(), where)).Scan(&found)
	})
	return err == nil && found
}

// NumberOldRowsSQL returns a statement that sorts those rows once, and stores their order in the OrderColumn. The
// numbers are far below the clock values of newer rows.
func (o *Outbox) NumberOldRowsSQL(info Info) string {
	return fmt.Sprintf("UPDATE %[1]s o SET %[2]s = s.n FROM (SELECT l.tableoid, l.ctid, row_number() OVER (ORDER BY %[3]s) FROM %[1]s l "+
		"WHERE %[4]s AND l.%[2]s = 0) s (part, tuple, n) WHERE o.tableoid = s.part AND o.ctid = s.tuple",
		o.Table.SQL(), OrderColumn, strings.Join(info.Model.Order, ", "), info.Model.PendingSQL("l"))
}
