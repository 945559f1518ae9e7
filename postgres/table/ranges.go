package table

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// RangeRows is the number of rows that one statement of an incremental scan reads at most.
const RangeRows = 100_000

// Range is an interval of row ids. Its bounds are SQL literals; an empty one means unbounded.
type Range struct{ After, Through string }

// RangeSQL returns the SQL condition that a row is in the range.
func (o *Outbox) RangeSQL(r Range) string {
	id := postgres.Ident(o.Columns.ID)
	sql := "true"
	if r.After != "" {
		sql += " AND " + id + " > " + r.After
	}
	if r.Through != "" {
		sql += " AND " + id + " <= " + r.Through
	}
	return sql
}

// NextRange returns the range of that many rows after a bound. It requires Layout.OrderedIDs.
func (o *Outbox) NextRange(ctx context.Context, conn *pgx.Conn, after string, rows int) (Range, error) {
	r := Range{After: after}
	last, err := postgres.QuerySimple(ctx, conn.PgConn(),
		fmt.Sprintf("/* walrelay:range */ SELECT %[1]s FROM %[2]s WHERE %[3]s ORDER BY %[1]s OFFSET %[4]d LIMIT 1",
			postgres.Ident(o.Columns.ID), o.Table.SQL(), o.RangeSQL(r), rows-1))
	if len(last) > 0 {
		r.Through = postgres.Literal(last[0][0])
	}
	return r, err
}

// FirstIDs returns the ids of the first rows that match an SQL condition, in polling order.
func (o *Outbox) FirstIDs(ctx context.Context, conn *pgx.Conn, info Info, where string, limit int) ([]string, error) {
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:open-rows */ SELECT l.%s::text FROM %s l WHERE %s ORDER BY %s LIMIT $1",
		postgres.Ident(o.Columns.ID), o.Table.SQL(), where, strings.Join(info.Model.Order, ", ")), pgx.QueryExecModeExec, limit)
	return postgres.Collect(rows, pgx.RowTo[string])
}

// StillPending returns those of the ids whose rows are pending, in polling order.
func (o *Outbox) StillPending(ctx context.Context, conn *pgx.Conn, info Info, ids []string) ([]string, error) {
	if len(ids) == 0 {
		return nil, nil
	}

	id := "l." + postgres.Ident(o.Columns.ID)
	rows := postgres.Prepared(ctx, conn, fmt.Sprintf("/* walrelay:suspects */ SELECT %s::text FROM %s l WHERE %s AND %s ORDER BY %s",
		id, o.Table.SQL(), info.Model.IDInSQL(id, "$1::text[]::"+info.Model.IDArrayType()), o.PendingSQL(info), strings.Join(info.Model.Order, ", ")), ids)
	return postgres.Collect(rows, pgx.RowTo[string])
}
