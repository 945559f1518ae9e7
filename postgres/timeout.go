package postgres

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// WithTimeout sets a client-side deadline for one statement. Unlike statement_timeout, it also
// expires if the connection is dead.
func WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, statementTimeout+responseTimeout)
}

// UsedUpTime reports whether a statement has failed at its time limit, and was not cancelled earlier. Only the deadline of
// WithTimeout limits deferred triggers, and it closes the connection.
func UsedUpTime(err error, began time.Time) bool {
	const tolerance = time.Second // for the server's clock
	timedOut := IsTimeout(err) || errors.Is(err, context.DeadlineExceeded)
	return timedOut && time.Since(began) > statementTimeout-tolerance
}

// ShortSettings bound optional queries, for which a large table may have no index.
const ShortSettings = "SET LOCAL statement_timeout = 2000; SET LOCAL enable_seqscan = off; SET LOCAL jit = off"

// WithShortTimeout runs f in a transaction with a short statement timeout; see IsTimeout. It
// disables sequential scans, because stale statistics can make a large queue table look small.
func WithShortTimeout(ctx context.Context, conn *pgx.Conn, f func(pgx.Tx) error) error {
	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, ShortSettings); err != nil {
			return err
		}
		return f(tx)
	})
}

// Probe runs statements as WithShortTimeout does and rolls them back, in one round trip. It returns
// the result of the first. setup is a SET LOCAL statement that precedes them.
func Probe(ctx context.Context, conn *pgconn.PgConn, setup, sql string) (*pgconn.Result, error) {
	begin := "BEGIN; " + ShortSettings + "; " + setup + "; "
	results, err := conn.Exec(ctx, begin+sql+"; ROLLBACK").ReadAll()
	if err == nil {
		return results[strings.Count(begin, ";")], nil
	}
	if !conn.IsClosed() && conn.TxStatus() != 'I' {
		err = cmp.Or(conn.Exec(ctx, "ROLLBACK").Close(), err)
	}
	return nil, err
}
