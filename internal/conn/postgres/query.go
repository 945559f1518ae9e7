package postgres

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"
)

// Query runs a statement with the timeout of WithTimeout. Unlike pgx, it spends a round trip on
// preparing the statement only if the connection has run it before. The caller must call one method
// of the result, which also reports errors.
func Query(ctx context.Context, conn *pgx.Conn, sql string, args ...any) Result {
	if seen := conn.PgConn().CustomData(); seen[sql] == nil {
		seen[sql] = true
		args = append([]any{pgx.QueryExecModeExec}, args...)
	}
	ctx, done := WithTimeout(ctx)
	rows, _ := conn.Query(ctx, sql, args...) // rows holds the error
	return Result{rows: rows, done: done}
}

// Result is the result of Query.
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

// Scan scans the only row into dest, or returns pgx.ErrNoRows.
func (r Result) Scan(dest ...any) error {
	missing := pgx.ErrNoRows
	err := r.ForEach(dest, func() error { missing = nil; return nil })
	return cmp.Or(err, missing)
}

// Err returns the error of a statement that returns no rows.
func (r Result) Err() error { return r.ForEach(nil, func() error { return nil }) }
