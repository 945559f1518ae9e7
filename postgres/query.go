package postgres

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/statement"
)

// Query runs a statement with the timeout of WithTimeout. Unlike pgx, it spends a round trip on
// preparing the statement only if the connection has run it before. The caller must call one method
// of the result, which also reports errors.
func Query(ctx context.Context, conn *pgx.Conn, sql string, args ...any) Result {
	if statement.IsShared(conn) { // each table has its own statements, which seldom recur
		return Once(ctx, conn, sql, args...)
	}

	if seen := conn.PgConn().CustomData(); seen[sql] == nil {
		seen[sql] = true
		return Once(ctx, conn, sql, args...)
	}
	return Prepared(ctx, conn, sql, args...)
}

// Once is like Query, but never prepares the statement.
func Once(ctx context.Context, conn *pgx.Conn, sql string, args ...any) Result {
	return Prepared(ctx, conn, sql, append([]any{pgx.QueryExecModeExec}, args...)...)
}

// Prepared is like Query, but prepares the statement on first use, as pgx does.
func Prepared(ctx context.Context, conn *pgx.Conn, sql string, args ...any) Result {
	ctx, done := WithTimeout(ctx)
	rows, _ := conn.Query(ctx, sql, args...) // rows holds the error
	return Result{rows: rows, done: done}
}

// Exec is like Prepared for a statement that returns no rows.
func Exec(ctx context.Context, conn *pgx.Conn, sql string, args ...any) (pgconn.CommandTag, error) {
	ctx, done := WithTimeout(ctx)
	defer done()
	return conn.Exec(ctx, sql, args...)
}

// Result is the result of Query or Prepared.
type Result struct {
	rows pgx.Rows
	done context.CancelFunc
}

// ForEach scans each row into dest and calls f.
func (r Result) ForEach(dest []any, f func() error) error {
	defer r.done()
	_, err := pgx.ForEachRow(r.rows, dest, f)
	return err
}

// Collect converts each row of r with f.
func Collect[T any](r Result, f pgx.RowToFunc[T]) ([]T, error) {
	defer r.done()
	return pgx.CollectRows(r.rows, f)
}

// Scan scans the only row into dest, or returns pgx.ErrNoRows.
func (r Result) Scan(dest ...any) error {
	missing := pgx.ErrNoRows
	err := r.ForEach(dest, func() error { missing = nil; return nil })
	return cmp.Or(err, missing)
}

// Err returns the error of a statement that returns no rows.
func (r Result) Err() error { return r.ForEach(nil, func() error { return nil }) }
