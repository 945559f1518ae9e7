package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// Aurora rejects pg_current_wal_lsn() and related functions unless wal_level is logical. A statement
// that can run while the relay polls must call them only if DecodesSQL holds or a slot exists.
const (
	// DecodesSQL is SupportsLogicalDecoding as an SQL condition.
	DecodesSQL = "(current_setting('wal_level') = 'logical' OR current_setting('wal_level') = 'replica' AND current_setting('server_version_num')::int >= 190000)"

	// InsertLSNSQL is the WAL insert position, or 0/0 on a server that cannot have a logical slot.
	InsertLSNSQL = "CASE WHEN " + DecodesSQL + " THEN pg_current_wal_insert_lsn() ELSE '0/0' END"
)

// StartTimeAndLSN returns the server's start time, which reveals restarts, and InsertLSNSQL.
func StartTimeAndLSN(ctx context.Context, conn *pgx.Conn) (started time.Time, end pglogrepl.LSN, err error) {
	if err := Query(ctx, conn, "/* walrelay:life */ SELECT pg_postmaster_start_time(), "+InsertLSNSQL).Scan(&started, &end); err != nil {
		return started, 0, fmt.Errorf("read the server's start time: %w", err)
	}
	return started, end, nil
}
