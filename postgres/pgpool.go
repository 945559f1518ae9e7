package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"

	"github.com/jackc/pgx/v5/pgconn"
)

// CheckNotPgpool returns a *ModeError if the connection leads to Pgpool-II. That proxy accepts a replication connection,
// but forwards the stream only when its buffer is full. It also takes a terminated backend for a failure of the server,
// and detaches that server from all its clients (failover_on_backend_shutdown).
//
// Only a command of its own identifies Pgpool-II. PostgreSQL logs that command as an error, so a direct connection skips it.
func CheckNotPgpool(ctx context.Context, conn *pgconn.PgConn) error {
	if local, ok := conn.Conn().LocalAddr().(*net.TCPAddr); ok && strconv.Itoa(local.Port) == serverOf(conn).clientPort {
		return nil
	}

	_, err := QuerySimple(ctx, conn, "/* walrelay:pgpool */ SHOW pool_version")
	switch {
	case errors.As(err, new(*pgconn.PgError)) && !conn.IsClosed():
		return nil
	case err != nil:
		return fmt.Errorf("look for Pgpool-II: %w", err)
	}

	return &ModeError{
		Cause:  CauseNoReplication,
		Reason: "DATABASE_URL leads to Pgpool-II, a pooler that delays the replication stream",
		Remedy: "point DATABASE_URL directly at PostgreSQL",
	}
}
