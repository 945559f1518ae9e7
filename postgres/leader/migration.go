package leader

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// TryLockMigration takes the session's advisory lock that excludes a second "walrelay migrate mark" on a
// table. It does not affect relays.
func TryLockMigration(ctx context.Context, conn *pgx.Conn, table string) (locked bool, err error) {
	err = conn.QueryRow(ctx, "SELECT pg_catalog.pg_try_advisory_lock(pg_catalog.hashtextextended($1, 0))", "walrelay migrate mark "+table).Scan(&locked)
	return locked, err
}
