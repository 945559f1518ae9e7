package walsender

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// socket is the network connection below TLS. A TLS read returns one record, which is one message of
// the walsender, so everything that should happen once per batch of messages happens here.
type socket struct {
	net.Conn
	buffered *bufio.Reader // nil until the stream starts

	wait    func(drained bool) // called before each read from the network
	drained bool               // the last read returned all data that had arrived
	fills   uint64

	full    bool      // the last read that returned data has filled the buffer; an expired deadline says nothing about the socket
	emptyAt time.Time // of the last read that left the socket empty, or followed such a read and so may have blocked

	closed atomic.Bool
}

// Dialer wraps the dialer of a connection that will be passed to Start.
func Dialer(dial pgconn.DialFunc) pgconn.DialFunc {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &socket{Conn: conn}, nil
	}
}

// IsClosed reports whether Dialer has opened conn and it has been closed since.
func IsClosed(conn net.Conn) bool {
	s, ok := conn.(*socket)
	return ok && s.closed.Load()
}

func (s *socket) Close() error {
	s.closed.Store(true)
	return s.Conn.Close()
}

// socketOf returns the socket that Dialer has created for conn.
func socketOf(conn net.Conn) (*socket, error) {
	if encrypted, ok := conn.(*tls.Conn); ok {
		conn = encrypted.NetConn()
	}

	s, ok := conn.(*socket)
	if !ok {
		return nil, errors.New("the connection was not opened through walsender.Dialer")
	}
	return s, nil
}

// buffer makes later reads return many messages per system call.
func (s *socket) buffer(wait func(drained bool)) {
	s.wait = wait
	s.buffered = bufio.NewReaderSize(readerFunc(s.fill), readBuffer)
}

func (s *socket) Read(p []byte) (int, error) {
	if s.buffered == nil {
		return s.Conn.Read(p)
	}
	return s.buffered.Read(p)
}

func (s *socket) fill(p []byte) (int, error) {
	s.wait(s.drained)
	n, err := s.Conn.Read(p)
	s.drained = n < len(p)
	if n == 0 {
		return n, err
	}

	s.fills++
	if s.drained || !s.full {
		s.emptyAt = time.Now()
	}
	s.full = !s.drained
	return n, err
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// ended reports whether the server has closed or reset the connection, even if data is unread.
func (s *socket) ended() bool {
	if c, ok := s.Conn.(interface{ Ended() bool }); ok { // a connection without a file descriptor
		return c.Ended()
	}
	return peerClosed(s.Conn)
}
