package postgres

import (
	"cmp"
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/statement"
)

// impatientSQL precedes the statements of a batch. They form one transaction, which keeps the locks of
// earlier statements. If a later one waited, it could deadlock with an application's migration.
const impatientSQL = "/* walrelay:batch */ SELECT set_config('lock_timeout', '5ms', true)"

// Batch runs several queries in one round trip, which it makes when the first result is needed. Each query
// has its own snapshot, and the result or error that Query would have returned at that time.
//
// Queue only statements that change nothing, and none whose result depends on what the caller does between
// the results. Use the results in the order of their queries. The connection is free meanwhile.
//
// By convention, a function named Queue… adds its queries, and returns the function that uses their results.
type Batch struct {
	Conn    *pgx.Conn
	Combine bool // if false, each query runs alone when its result is needed

	unsent []*Queued
}

// Queued is a query of a Batch. The caller may call one of its methods.
type Queued struct {
	batch *Batch
	ctx   context.Context
	sql   string
	args  []any

	result *pgconn.Result // nil if the query has to run alone
}

// NewBatch returns a batch that combines its queries if conn is shared, where other tables wait for each round trip.
// A table's own connection gains little, and would no longer prepare the queries that recur.
func NewBatch(conn *pgx.Conn) *Batch { return &Batch{Conn: conn, Combine: statement.IsShared(conn)} }

// Query adds a query.
func (b *Batch) Query(ctx context.Context, sql string, args ...any) *Queued {
	q := &Queued{batch: b, ctx: ctx, sql: sql, args: args}
	b.unsent = append(b.unsent, q)
	return q
}

// send runs the unsent queries. PostgreSQL skips those after an error, so they get no result, and neither does
// one that has met a lock. It does not use pgx.Batch, which would first prepare and cache each statement.
func (b *Batch) send(ctx context.Context) {
	queries := b.unsent
	b.unsent = nil
	if !b.Combine || len(queries) < 2 || b.Conn.PgConn().TxStatus() != 'I' { // an error would abort the caller's transaction
		return
	}

	var batch pgconn.Batch
	batch.ExecParams(impatientSQL, nil, nil, nil, nil)

	for _, q := range queries {
		var encoded pgx.ExtendedQueryBuilder
		if encoded.Build(b.Conn.TypeMap(), nil, q.args) != nil {
			return // Query reports it
		}
		batch.ExecParams(q.sql, encoded.ParamValues, nil, encoded.ParamFormats, encoded.ResultFormats)
	}

	ctx, done := WithTimeout(ctx)
	defer done()

	results, err := b.Conn.PgConn().ExecBatch(ctx, &batch).ReadAll()
	succeeded := 0
	for ; succeeded+1 < len(results) && results[succeeded+1].Err == nil; succeeded++ {
		queries[succeeded].result = results[succeeded+1]
	}

	switch {
	case err == nil:
	case !errors.As(err, new(*pgconn.PgError)) || b.Conn.IsClosed():
		for _, q := range queries { // a caller may ignore the error of one
			q.result = &pgconn.Result{Err: err}
		}
	case !IsLockTimeout(err) && succeeded < len(queries) && len(results) > 0 && results[0].Err == nil:
		queries[succeeded].result = &pgconn.Result{Err: err}
	}
}

// ForEach is Result.ForEach.
func (q *Queued) ForEach(dest []any, f func() error) error {
	if q.result == nil {
		q.batch.send(q.ctx)
	}

	conn := q.batch.Conn
	if q.result == nil {
		return Query(q.ctx, conn, q.sql, q.args...).ForEach(dest, f)
	}

	for _, row := range q.result.Rows {
		if err := pgx.ScanRow(conn.TypeMap(), q.result.FieldDescriptions, row, dest...); err != nil {
			return err
		}
		if err := f(); err != nil {
			return err
		}
	}

	return q.result.Err
}

// Scan is Result.Scan.
func (q *Queued) Scan(dest ...any) error {
	missing := pgx.ErrNoRows
	err := q.ForEach(dest, func() error { missing = nil; return nil })
	return cmp.Or(err, missing)
}
