package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	pingSQL = "/* walrelay:ping */ SELECT 1"

	// reservationKey is the key in PgConn.CustomData of the semaphore that Reserve acquires.
	reservationKey = "walrelay:reservation"
)

// Ping returns an error if the connection is lost. It also resets idle_session_timeout.
func Ping(ctx context.Context, conn *pgconn.PgConn) error {
	_, err := QuerySimple(ctx, conn, pingSQL)
	return err
}

// PingIfIdle is Ping for a connection that another goroutine uses, through QuerySimple or after
// calling Reserve. It does nothing inside a transaction, because CREATE_REPLICATION_SLOT must be the
// first statement in its own. If the connection is closed, its user already has the error.
func PingIfIdle(ctx context.Context, conn *pgconn.PgConn, timeout time.Duration) (pinged bool, err error) {
	defer Reserve(conn)()

	if conn.IsClosed() || conn.TxStatus() != 'I' {
		return false, nil
	}

	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()

	return true, conn.Exec(ctx, pingSQL).Close()
}

// Reserve keeps PingIfIdle from using conn until release is called. It is not reentrant, and the
// first call for a connection must not be concurrent with another.
func Reserve(conn *pgconn.PgConn) (release func()) {
	semaphore, ok := conn.CustomData()[reservationKey].(chan struct{})
	if !ok {
		semaphore = make(chan struct{}, 1)
		conn.CustomData()[reservationKey] = semaphore
	}

	semaphore <- struct{}{}
	return func() { <-semaphore }
}
