package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres/statement"
)

// Pool lends a bounded number of connections, which it opens on demand with Connect. It has no
// background goroutine and is safe for concurrent use.
type Pool struct {
	database *pgx.ConnConfig
	lent     chan struct{}
	idle     chan *pgx.Conn

	impatient bool // statements wait only briefly for a lock
}

// NewPool returns a pool of at most size connections.
func NewPool(database *pgx.ConnConfig, size int) *Pool {
	return &Pool{database: database, lent: make(chan struct{}, size), idle: make(chan *pgx.Conn, size)}
}

// Impatient returns a pool with the same connections, on which statements wait only briefly for a
// lock. Periodic queries of many tables use it, because locked tables would occupy every connection.
func (p *Pool) Impatient() *Pool {
	other := *p
	other.impatient = true
	return &other
}

// impatientKey is the key in PgConn.CustomData that is set while a connection has the short lock_timeout.
const impatientKey = "walrelay:impatient"

func (p *Pool) setLockTimeout(ctx context.Context, conn *pgx.Conn) error {
	data := conn.PgConn().CustomData()
	if (data[impatientKey] == true) == p.impatient {
		return nil
	}

	data[impatientKey] = p.impatient
	sql := statement.ShortLockTimeout
	if !p.impatient {
		sql = fmt.Sprintf("set lock_timeout = %d", lockTimeout.Milliseconds())
	}

	ctx, done := WithTimeout(ctx)
	defer done()

	return conn.PgConn().Exec(ctx, sql).Close()
}

// With waits for a connection and calls f with it. f must close the connection if it changes the
// session's state. The connection is not reused after an error other than a lock timeout.
func (p *Pool) With(ctx context.Context, f func(*pgx.Conn) error) (err error) {
	select {
	case p.lent <- struct{}{}:
		defer func() { <-p.lent }()
	case <-ctx.Done():
		return ctx.Err()
	}

	var conn *pgx.Conn
	select {
	case conn = <-p.idle:
	default:
		conn, err = Connect(ctx, p.database, 0)
		if err != nil {
			return err
		}
	}

	reusable := false
	defer func() {
		if reusable {
			p.idle <- conn
		} else {
			Close(conn.PgConn())
		}
	}()

	if err := p.setLockTimeout(ctx, conn); err != nil {
		return err
	}

	err = f(conn)
	reusable = !conn.IsClosed() && (err == nil || IsLockTimeout(err) && !conn.PgConn().IsBusy() && conn.PgConn().TxStatus() == 'I')
	return err
}

// CloseIdle closes the connections that are not in use. The pool remains usable.
func (p *Pool) CloseIdle() {
	for {
		select {
		case conn := <-p.idle:
			Close(conn.PgConn())
		default:
			return
		}
	}
}
