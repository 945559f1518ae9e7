package table

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// OrderColumn is the column that "walrelay migrate mark" adds if row ids do not follow the inserts. It
// increases in new rows, and is 0 in all older ones, so it orders rows but does not identify them. NULL sorts last.
const OrderColumn = "walrelay_order"

// HasOrderColumn reports whether rows are sorted by the OrderColumn first.
func (m Model) HasOrderColumn() bool { return m.numbered }

// OrderedByID reports whether rows are sorted by an integer row id alone.
func (m Model) OrderedByID() bool { return m.integerID && !m.numbered }

// orderBy puts the OrderColumn before the sort keys, which then order only the rows that predate it.
func (m Model) orderBy(keys ...string) []string {
	if m.numbered {
		return append([]string{"l." + OrderColumn}, keys...)
	}
	return keys
}

// idSource describes the sequence that fills the row id. It is zero if there is none.
type idSource struct{ increment, cache int64 }

// whyUnordered completes the sentence "The row id …", or returns "" if ids follow the inserts.
func (s idSource) whyUnordered() string {
	switch {
	case s == idSource{}:
		return "does not come from a sequence"
	case s.cache > 1:
		return fmt.Sprintf("comes from a sequence with CACHE %d, of which each session uses its own range", s.cache)
	case s.increment < 0:
		return "comes from a descending sequence"
	case s.increment > 1:
		return fmt.Sprintf("comes from a sequence with INCREMENT %d, with which ORMs assign ids from their own ranges", s.increment)
	}
	return ""
}

// WhyUnordered explains why polling order may differ from insertion order, or returns "" if it does
// not. The catalog cannot show whether writers override a column's default with ids of their own.
func (o *Outbox) WhyUnordered(ctx context.Context, conn *pgx.Conn, info Info) (string, error) {
	if info.Model.HasOrderColumn() {
		return "", nil
	}

	var s idSource
	err := postgres.Query(ctx, conn, `/* walrelay:id-sequence */
SELECT coalesce(max(s.seqincrement), 0), coalesce(max(s.seqcache), 0) FROM pg_attribute a JOIN pg_sequence s ON s.seqrelid = ANY (ARRAY(
  SELECT d.objid FROM pg_depend d
  WHERE d.classid = 'pg_class'::regclass AND d.refclassid = d.classid AND d.refobjid = a.attrelid AND d.refobjsubid = a.attnum AND d.deptype = 'i'
  UNION ALL
  SELECT d.refobjid FROM pg_attrdef e JOIN pg_depend d ON d.classid = 'pg_attrdef'::regclass AND d.objid = e.oid AND d.refclassid = 'pg_class'::regclass
  WHERE e.adrelid = a.attrelid AND e.adnum = a.attnum AND pg_get_expr(e.adbin, e.adrelid) LIKE 'nextval(%'))
WHERE a.attrelid = $1 AND a.attname = $2 AND $3`, info.TableOID, o.Columns.ID, info.Model.HasIntegerID()).Scan(&s.increment, &s.cache)
	if err != nil {
		return "", fmt.Errorf("look up the sequence of the row id: %w", err)
	}

	if why := s.whyUnordered(); why != "" {
		return fmt.Sprintf("row id %q %s", o.Columns.ID, why), nil
	}

	return "", nil
}

// HasNullOrder reports whether a writer is known to leave the OrderColumn NULL. It reads only the first rows
// of a large table, and relies on the planner's statistics for the others.
func (o *Outbox) HasNullOrder(ctx context.Context, conn *pgx.Conn, info Info) (found bool, err error) {
	if !info.Model.HasOrderColumn() {
		return false, nil
	}

	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:null-order */
SELECT EXISTS (SELECT FROM pg_stats WHERE schemaname = $1 AND tablename = $2 AND attname = '%[1]s' AND null_frac > 0)
    OR EXISTS (SELECT FROM (SELECT %[1]s FROM %[2]s LIMIT %[3]d) t WHERE %[1]s IS NULL)`, OrderColumn, o.Table.SQL(), RangeRows),
		o.Table.Schema, o.Table.Name).Scan(&found)
	if err != nil && !postgres.IsPermissionDenied(err) {
		return false, fmt.Errorf("look for rows without %s: %w", OrderColumn, err)
	}
	return found, nil
}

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

// FirstIDs returns the ids of the first rows that match an SQL condition, in polling order.
func (o *Outbox) FirstIDs(ctx context.Context, conn *pgx.Conn, info Info, where string, limit int) ([]string, error) {
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:open-rows */ SELECT l.%s::text FROM %s l WHERE %s ORDER BY %s LIMIT $1",
		postgres.Ident(o.Columns.ID), o.Table.SQL(), where, strings.Join(info.Model.Order, ", ")), pgx.QueryExecModeExec, limit)
	return postgres.Collect(rows, pgx.RowTo[string])
}
