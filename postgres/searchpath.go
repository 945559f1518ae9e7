package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres/searchpath"
)

// pinnedKey is the key in PgConn.CustomData that marks a session with searchpath.Pinned.
const pinnedKey = "walrelay:pinned"

// Write is like Exec for an INSERT, UPDATE or DELETE without RETURNING, whose triggers see the application's path.
func Write(ctx context.Context, conn *pgx.Conn, change string, args ...any) (pgconn.CommandTag, error) {
	ctx, done := WithTimeout(ctx)
	defer done()

	tag, err := conn.Exec(ctx, searchpath.WriteSQL(change), args...)
	if err != nil {
		return tag, err
	}
	return tag, searchpath.Repin(ctx, conn.PgConn())
}

// WriteSimple is like Write, but runs the statement with QuerySimple. It returns the number of rows written.
func WriteSimple(ctx context.Context, conn *pgconn.PgConn, change string) (int, error) {
	rows, err := QuerySimple(ctx, conn, searchpath.WriteSQL(change))
	if err != nil {
		return 0, err
	}

	defer Reserve(conn)()

	ctx, done := WithTimeout(ctx)
	defer done()

	return len(rows), searchpath.Repin(ctx, conn)
}

// PinSearchPath gives searchpath.Pinned to a connection that an outside program has opened, and returns
// the function that undoes that. It refuses a pooler that shares backends.
func PinSearchPath(ctx context.Context, conn *pgx.Conn) (restore func() error, err error) {
	data := conn.PgConn().CustomData()
	if data[pinnedKey] != nil {
		return func() error { return nil }, nil
	}

	if err := applySettings(ctx, conn.PgConn(), &conn.Config().Config, nil); err != nil {
		return nil, fmt.Errorf("set search_path: %w", err)
	}

	return func() error {
		delete(data, pinnedKey)
		if conn.IsClosed() || conn.PgConn().TxStatus() == 'E' { // the rollback restores the path
			return nil
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		const saved = searchpath.UserSetting
		return conn.PgConn().Exec(ctx, "SELECT set_config('search_path', current_setting('"+saved+"'), false); RESET "+saved).Close()
	}, nil
}

// OwnPathAdvice is the fix for a function of the application that fails with searchpath.Pinned. Event triggers
// during a migration run with that path, and so do SQL functions that the planner inlines.
const OwnPathAdvice = "if the function uses names without a schema, run ALTER FUNCTION … SET search_path FROM CURRENT for it"

// IsUnresolvedInFunction reports whether the body of a function names a table, function or type that was not found.
func IsUnresolvedInFunction(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.InternalQuery != "" && HasCode(err, pgerrcode.UndefinedTable, pgerrcode.UndefinedFunction, pgerrcode.UndefinedObject)
}

// ExplainUnqualifiedName adds the function and OwnPathAdvice to such an error. It returns others unchanged.
func ExplainUnqualifiedName(err error) error {
	if !IsUnresolvedInFunction(err) {
		return err
	}
	pg, _ := errors.AsType[*pgconn.PgError](err)
	function, _, _ := strings.Cut(pg.Where, "\n") // the innermost
	return fmt.Errorf("%w in %s: %s", err, function, OwnPathAdvice)
}
