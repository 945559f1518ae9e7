package postgres

import (
	"cmp"
	"context"
	"errors"
	"iter"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// Pipeline runs independent steps so that their calls of Query share round trips. It
// runs all steps to their end, and returns the error of the first one in the list that failed.
//
// The steps are coroutines, so they need no locks. Each runs until its next query, and then the
// queries are sent together. The server executes them in the order of the steps, each in its own
// transaction. A step may also use conn directly, at the cost of a round trip of its own.
func Pipeline(ctx context.Context, conn *pgx.Conn, steps ...func(context.Context) error) error {
	errs := make([]error, len(steps))
	var resumes []func() (*query, bool)
	for i, step := range steps {
		resume, stop := iter.Pull(func(yield func(*query) bool) {
			errs[i] = step(context.WithValue(ctx, pipelineKey{conn}, yield))
		})
		defer stop()
		resumes = append(resumes, resume)
	}
	for {
		var queries []*query
		for _, resume := range resumes {
			if q, waiting := resume(); waiting {
				queries = append(queries, q)
			}
		}
		if len(queries) == 0 {
			return cmp.Or(errs...)
		}
		exchange(ctx, conn, queries)
	}
}

// pipelineKey is the context key of the function with which a step submits a query.
type pipelineKey struct{ conn *pgx.Conn }

// query is a statement of a pipeline and its result.
type query struct {
	sql    string
	params pgx.ExtendedQueryBuilder
	result pgconn.Result
}

// exchange sends the queries and reads their results, in one round trip.
func exchange(ctx context.Context, conn *pgx.Conn, queries []*query) {
	ctx, done := WithTimeout(ctx)
	defer done()
	p := conn.PgConn().StartPipeline(ctx)
	for _, q := range queries {
		p.SendQueryParams(q.sql, q.params.ParamValues, nil, nil, nil)
		p.SendPipelineSync()
	}
	broken := p.Flush()
	for _, q := range queries {
		if broken == nil {
			broken = q.receive(p, conn)
		}
	}
	if broken = cmp.Or(broken, p.Close()); broken != nil {
		for _, q := range queries {
			q.result = pgconn.Result{Err: broken}
		}
	}
}

// receive reads up to the query's Sync. It returns an error only if the connection has failed.
func (q *query) receive(p *pgconn.Pipeline, conn *pgx.Conn) error {
	for {
		results, err := p.GetResults()
		if reader, ok := results.(*pgconn.ResultReader); ok && err == nil {
			q.result = *reader.Read()
			err = q.result.Err
		} else if err == nil {
			return nil
		}
		if _, rejected := errors.AsType[*pgconn.PgError](err); err != nil && (!rejected || conn.IsClosed()) {
			return err
		}
		q.result.Err = err
	}
}

// Query runs a statement with a small result. Unlike pgx, it takes part in a Pipeline, and spends a
// round trip on preparing the statement only if the connection has run it before. The caller must
// call one method of the result, which also reports errors.
func Query(ctx context.Context, conn *pgx.Conn, sql string, args ...any) Result {
	submit, pipelined := ctx.Value(pipelineKey{conn}).(func(*query) bool)
	seen := conn.PgConn().CustomData()
	if !pipelined && seen[sql] != nil {
		rows, _ := conn.Query(ctx, sql, args...) // rows holds the error
		return Result{rows: rows}
	}
	seen[sql] = true
	q := &query{sql: sql}
	switch q.result.Err = q.params.Build(conn.TypeMap(), nil, args); {
	case q.result.Err != nil:
	case !pipelined:
		exchange(ctx, conn, []*query{q})
	case !submit(q): // another step has panicked
		q.result.Err = context.Canceled
	}
	return Result{conn: conn, buffered: q.result}
}

// Result is the result of Query.
type Result struct {
	rows     pgx.Rows // nil if the rows are buffered
	conn     *pgx.Conn
	buffered pgconn.Result
}

// ForEach scans each row into dest and calls f.
func (r Result) ForEach(dest []any, f func() error) (err error) {
	if r.rows != nil {
		_, err = pgx.ForEachRow(r.rows, dest, f)
		return err
	}
	err = r.buffered.Err
	for i := 0; err == nil && i < len(r.buffered.Rows); i++ {
		if err = pgx.ScanRow(r.conn.TypeMap(), r.buffered.FieldDescriptions, r.buffered.Rows[i], dest...); err == nil {
			err = f()
		}
	}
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
