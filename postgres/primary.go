package postgres

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/internal/timing"
	"walrelay/postgres/walsender"
)

const (
	// probeInterval bounds how long a relay stays on a server that DATABASE_URL no longer leads to.
	probeInterval = 30 * time.Second

	// serverKey is the key of a connection's serverState in PgConn.CustomData.
	serverKey = "walrelay:server"
)

var errReadOnly = errors.New("default_transaction_read_only is on")

// serverState describes a server at the time at which a connection to it was opened.
type serverState struct {
	started           string // identifies the server, because a copy has the same system identifier
	standby, readOnly bool
	clientPort        string // from which the server sees this connection; empty for a Unix socket
}

func serverOf(conn *pgconn.PgConn) serverState {
	s, _ := conn.CustomData()[serverKey].(serverState)
	return s
}

// writeError returns why the server rejects writes, or nil.
func (s serverState) writeError() error {
	switch {
	case s.standby:
		return pgconn.ErrStandbyConnection
	case s.readOnly:
		return errReadOnly
	}
	return nil
}

// IsReadOnly reports whether the session started with default_transaction_read_only on.
func IsReadOnly(conn *pgconn.PgConn) bool { return serverOf(conn).readOnly }

// ReadOnlyAdvice is the fix for a primary whose sessions are read-only.
func ReadOnlyAdvice(user string) string {
	return "point DATABASE_URL at the server that the application writes to; if it is this one, run" +
		ShowSQL("ALTER ROLE %s SET default_transaction_read_only = off", Ident(user))
}

// follower keeps all open connections on one writable server. A former primary can stay up and keep
// its connections, and a relay on it would be ready and idle while rows arrive elsewhere.
type follower struct {
	log *slog.Logger
	mu  struct {
		sync.Mutex
		server string // serverState.started of all sockets
		open   []trackedSocket
	}
}

type trackedSocket struct {
	net.Conn
	closed <-chan struct{}
}

// FollowPrimary makes db connect only to a server that accepts writes, because an advisory lock on
// any other excludes no relay. This replaces target_session_attrs, and equals its value read-write.
//
// If a new connection reaches another writable server, or finds that the current one has become
// read-only, all earlier connections are closed. Their users recover as from a network failure. See
// also Pool.Probe.
func FollowPrimary(db *pgx.ConnConfig, log *slog.Logger) {
	db.ValidateConnect = (&follower{log: log}).validate
}

func (f *follower) validate(_ context.Context, conn *pgconn.PgConn) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.mu.open = slices.DeleteFunc(f.mu.open, trackedSocket.isClosed)
	s := serverOf(conn)
	if err := s.writeError(); err != nil {
		if s.started == f.mu.server {
			f.closeAllLocked("PostgreSQL has become read-only: closing the connections to it")
		}
		return err
	}

	if s.started != f.mu.server {
		f.closeAllLocked("DATABASE_URL leads to another server, or PostgreSQL has restarted: closing the earlier connections")
	}

	f.mu.server = s.started
	f.mu.open = append(f.mu.open, track(conn))
	return nil
}

func (f *follower) closeAllLocked(message string) {
	if len(f.mu.open) > 0 {
		f.log.Info(message, "connections", len(f.mu.open))
	}

	for _, s := range f.mu.open {
		_ = s.Close() // it fails only if the socket is already closed
	}
	f.mu.open = nil
}

// track returns the socket of conn, which any goroutine can close without blocking.
func track(conn *pgconn.PgConn) trackedSocket {
	s := trackedSocket{conn.Conn(), conn.CleanupDone()}
	if encrypted, ok := s.Conn.(*tls.Conn); ok {
		s.Conn = encrypted.NetConn()
	}
	return s
}

func (s trackedSocket) isClosed() bool {
	select {
	case <-s.closed:
		return true
	default:
		return walsender.IsClosed(s.Conn) // a stream takes the socket away from pgconn
	}
}

// FollowWith makes the connections of db follow the primary together with those of the pool.
func (p *Pool) FollowWith(db *pgx.ConnConfig) { db.ValidateConnect = p.database.ValidateConnect }

// WithReader is like With, for an f that only reads. If the primary refuses writes, as some providers arrange
// when its disk is full, f gets a connection to it nevertheless. That connection is not reused.
func (p *Pool) WithReader(ctx context.Context, f func(*pgx.Conn) error) error {
	err := p.With(ctx, f)
	if !errors.Is(err, errReadOnly) {
		return err
	}

	readOnly := Pool{database: p.database.Copy(), lent: p.lent, impatient: p.impatient}
	readOnly.database.ValidateConnect = func(_ context.Context, conn *pgconn.PgConn) error {
		if serverOf(conn).standby {
			return pgconn.ErrStandbyConnection
		}
		return nil
	}

	return readOnly.With(ctx, func(conn *pgx.Conn) error {
		defer Close(conn.PgConn())
		return f(conn)
	})
}

// Probe opens and closes a connection periodically, until ctx is cancelled, because only a new one
// shows FollowPrimary where DATABASE_URL leads. It counts towards the size of the pool.
func (p *Pool) Probe(ctx context.Context) {
	for timing.Sleep(ctx, probeInterval) == nil {
		select {
		case p.lent <- struct{}{}:
		case <-ctx.Done():
			return
		}

		p.CloseIdle()
		if conn, err := Connect(ctx, p.database, 0); err == nil { // open connections may work although no new one does
			Close(conn.PgConn())
		}
		<-p.lent
	}
}
