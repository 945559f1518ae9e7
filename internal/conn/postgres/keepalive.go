package postgres

import (
	"context"
	"fmt"
	"sync"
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

// KeepAlive runs work and pings conn meanwhile, so that idle_session_timeout expires only if the
// whole process stalls. If a ping fails, it cancels work and returns the ping's error. work may use
// conn only through QuerySimple or after calling Reserve.
func KeepAlive(ctx context.Context, conn *pgconn.PgConn, interval time.Duration, work func(context.Context) error) (err error) {
	conn.CustomData()[reservationKey] = make(chan struct{}, 1)
	working, cancel := context.WithCancel(ctx)
	var pinger sync.WaitGroup
	var lost error
	pinger.Go(func() {
		defer cancel()
		for lost == nil && Sleep(working, interval) == nil {
			lost = pingIfIdle(ctx, conn) // not with working: cancelling a ping closes the connection
		}
	})
	defer func() {
		cancel()
		pinger.Wait()
		if lost != nil {
			err = fmt.Errorf("ping PostgreSQL: %w", lost)
		}
	}()
	return work(working)
}

// pingIfIdle does nothing inside a transaction, because CREATE_REPLICATION_SLOT must be the first
// statement in its own. If the connection is closed, its user already has the error.
func pingIfIdle(ctx context.Context, conn *pgconn.PgConn) error {
	defer Reserve(conn)()
	if conn.IsClosed() || conn.TxStatus() != 'I' {
		return nil
	}
	ctx, done := WithTimeout(ctx)
	defer done()
	return conn.Exec(ctx, pingSQL).Close()
}

// Reserve keeps KeepAlive from using conn until release is called. It is not reentrant.
func Reserve(conn *pgconn.PgConn) (release func()) {
	semaphore, pinged := conn.CustomData()[reservationKey].(chan struct{})
	if !pinged {
		return func() {}
	}
	semaphore <- struct{}{}
	return func() { <-semaphore }
}
