package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// Pool lends a bounded number of connections, which it opens on demand with Connect. It has no
// background goroutine and is safe for concurrent use.
type Pool struct {
	database *pgx.ConnConfig
	lent     chan struct{}
	idle     chan *pgx.Conn
}

// NewPool returns a pool of at most size connections.
func NewPool(database *pgx.ConnConfig, size int) *Pool {
	return &Pool{database: database, lent: make(chan struct{}, size), idle: make(chan *pgx.Conn, size)}
}

// With waits for a connection and calls f with it. f must close the connection if it changes the
// session's state. The connection is not reused after an error.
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
	err = f(conn)
	reusable = err == nil && !conn.IsClosed()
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
