// Package walsender is the client side of PostgreSQL's streaming replication protocol. It frames
// the server's messages, reassembles transactions that were sent in progress, and sends standby status
// updates. It does not decode rows. Users may not rely on this package.
package walsender

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

const (
	// WriteTimeout is the timeout of one write to the server. A status update is only 39 bytes, so
	// a write blocks only if the server has stopped reading.
	WriteTimeout = 10 * time.Second

	syncTimeout  = 10 * time.Second // for the round trip before START_REPLICATION
	startTimeout = 30 * time.Second // for the response to START_REPLICATION

	readBuffer = 256 << 10 // bytes; one read can return hundreds of messages
	frameLen   = 5         // type byte and length of every message

	// A message sent more than backlogAge after its commit is part of a backlog.
	backlogAge = 100 * time.Millisecond

	// The walsender writes each message separately, so a fast reader would make one system call per
	// row. During a backlog the reader therefore pauses to let messages accumulate.
	gatherPause = time.Millisecond
)

// ErrDeadline reports that the read deadline expired. A partially received message is kept, and the
// next read resumes it.
var ErrDeadline = errors.New("read deadline passed")

// Stream is a replication connection after START_REPLICATION. It reads many messages per system
// call, and Next returns them without copying.
//
// One goroutine does all reads and writes. Any goroutine may call SetReadDeadline and Close.
type Stream struct {
	conn   net.Conn // socket, or TLS on top of it
	socket *socket
	buf    []byte
	r, w   int // unread bytes are buf[r:w]
	limit  int // longer messages must be read through Large
	skip   int // bytes that Next discards first
	head   int // length of the result of Head
	status [frameLen + statusLen]byte

	pace   pace
	sent   int64  // send time of the last message, in microseconds on the server's clock
	late   int64  // send time after which the current transaction counts as backlog
	behind bool   // the last message belonged to a backlog
	before func() // Options.BeforeRead
}

// Options configures a Stream.
type Options struct {
	// Limit is the size in bytes of the largest pgoutput message that Next buffers. Larger ones are
	// streamed through Large, so the buffer does not exceed the greater of Limit and 512 KiB.
	Limit int

	// Notice receives the notices that precede the response to START_REPLICATION.
	Notice func(*pgconn.Notice)

	// BeforeRead, if not nil, is called on the reading goroutine before each read that may block.
	BeforeRead func()
}

// Start sends sql, a START_REPLICATION command, and returns once the server is streaming. It
// hijacks conn, which must have been opened through Dialer and is unusable afterwards. On failure it
// closes the hijacked connection, and the caller closes conn as usual. Server errors are of type
// *pgconn.PgError.
func Start(ctx context.Context, conn *pgconn.PgConn, sql string, o Options) (*Stream, error) {
	limited, done := context.WithTimeout(ctx, syncTimeout)
	defer done()

	if err := conn.SyncConn(limited); err != nil {
		return nil, fmt.Errorf("before START_REPLICATION: %w", err)
	}

	hijacked, err := conn.Hijack()
	if err != nil {
		return nil, fmt.Errorf("before START_REPLICATION: %w", err)
	}

	s, err := newStream(hijacked.Conn, o.Limit+HeaderLen)
	if err != nil {
		hijacked.Conn.Close()
		return nil, err
	}

	if err := s.start(ctx, sql, o.Notice); err != nil {
		hijacked.Conn.Close()
		return nil, err
	}

	if o.BeforeRead != nil {
		s.before = o.BeforeRead
	}

	return s, nil
}

func newStream(conn net.Conn, limit int) (*Stream, error) {
	socket, err := socketOf(conn)
	if err != nil {
		return nil, err
	}

	s := &Stream{conn: conn, socket: socket, buf: make([]byte, readBuffer), limit: limit, before: func() {}}
	socket.buffer(s.beforeRead)
	return s, nil
}

// start sends START_REPLICATION as a simple query and reads until CopyBothResponse.
func (s *Stream) start(ctx context.Context, sql string, notice func(*pgconn.Notice)) error {
	msg, err := (&pgproto3.Query{String: sql}).Encode(nil)
	if err != nil {
		return fmt.Errorf("encode START_REPLICATION: %w", err)
	}

	if err := s.write(msg); err != nil {
		return fmt.Errorf("send START_REPLICATION: %w", err)
	}
	if err := s.conn.SetReadDeadline(time.Now().Add(startTimeout)); err != nil {
		return err
	}

	defer context.AfterFunc(ctx, func() { s.conn.SetReadDeadline(time.Unix(1, 0)) })()

	for {
		typ, body, large, err := s.Next()
		if errors.Is(err, ErrDeadline) {
			return fmt.Errorf("no response to START_REPLICATION: %w", os.ErrDeadlineExceeded)
		}
		if err != nil {
			return fmt.Errorf("START_REPLICATION: %w", err)
		}
		if large > 0 {
			return fmt.Errorf("protocol error: unexpected message %q of %d bytes after START_REPLICATION", typ, large)
		}

		switch typ {
		case copyBothResponse:
			return nil
		case ErrorResponse:
			return ServerError(body)
		case NoticeResponse:
			if n, err := ServerNotice(body); err == nil {
				notice(n)
			}
		case ParameterStatus:
		default:
			return fmt.Errorf("protocol error: unexpected message %q after START_REPLICATION", typ)
		}
	}
}

// Next returns the type and body of the next message. The body is valid until the next call.
//
// For a CopyData message above the limit, body is nil and large is its length. The caller must read
// exactly that many bytes from Large, or Discard them, before calling Next again. Other messages are
// treated the same if they also exceed 256 KiB, so that a corrupt length cannot grow the buffer.
func (s *Stream) Next() (typ byte, body []byte, large int, err error) {
	for s.skip > 0 {
		if err := s.need(1); err != nil {
			return 0, nil, 0, err
		}
		n := min(s.skip, s.w-s.r)
		s.r += n
		s.skip -= n
	}

	if err := s.need(frameLen); err != nil {
		return 0, nil, 0, err
	}

	typ = s.buf[s.r]
	n := int(int32(binary.BigEndian.Uint32(s.buf[s.r+1:]))) - 4
	if n < 0 {
		return 0, nil, 0, fmt.Errorf("protocol error: message %q has invalid length %d", typ, n+4)
	}

	if n > s.limit && (typ == CopyData || n > readBuffer) {
		if typ == CopyData {
			if err := s.need(frameLen + min(n, headLen)); err != nil {
				return 0, nil, 0, err
			}
		}
		s.r += frameLen
		s.head = min(n, headLen, s.w-s.r)
		return typ, nil, n, nil
	}

	if err := s.need(frameLen + n); err != nil {
		return 0, nil, 0, err
	}

	body = s.buf[s.r+frameLen : s.r+frameLen+n]
	s.r += frameLen + n
	return typ, body, 0, nil
}

// Head returns the start of the CopyData message that Next has just reported as large, without consuming
// it. That suffices to identify the table of a row.
func (s *Stream) Head() []byte { return s.buf[s.r : s.r+s.head] }

// Discard makes Next skip n bytes, the body of a message that it has reported as large.
func (s *Stream) Discard(n int) { s.skip += n }

// need makes n unread bytes available at buf[r:].
func (s *Stream) need(n int) error {
	if s.w-s.r >= n {
		return nil
	}

	if s.r == s.w {
		s.r, s.w = 0, 0
		if len(s.buf) > readBuffer && n <= readBuffer {
			s.buf = make([]byte, readBuffer) // release the buffer that grew for a large row
		}
	}

	if len(s.buf)-s.r < n {
		to := s.buf
		if n > len(to) {
			to = make([]byte, max(n, 2*readBuffer))
		}
		s.w = copy(to, s.buf[s.r:s.w])
		s.r = 0
		s.buf = to
	}

	for s.w-s.r < n {
		if err := s.fill(); err != nil {
			return err
		}
	}

	return nil
}

// beforeRead runs before each read from the network. If the previous read has drained the socket, it
// may sleep so that more messages arrive in the meantime.
func (s *Stream) beforeRead(drained bool) {
	s.before()
	switch {
	case !drained:
	case s.behind:
		time.Sleep(gatherPause)
	default:
		time.Sleep(s.pace.readDelay())
	}
}

// fill reads once from the connection into the free part of the buffer.
func (s *Stream) fill() error {
	n, err := s.conn.Read(s.buf[s.w:])
	s.w += n
	if n > 0 {
		return nil
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return ErrDeadline
	}
	if err == nil {
		err = io.ErrNoProgress
	}
	return err
}

// Large returns a reader for the body of a message that Next reported as large. The caller must
// stop at the body's end. Whenever the read deadline expires, the reader calls tick, which should
// send a status update and extend the deadline. An error from tick fails the read.
func (s *Stream) Large(tick func() error) io.Reader { return large{s, tick} }

type large struct {
	stream *Stream
	tick   func() error
}

func (l large) Read(p []byte) (int, error) {
	s := l.stream
	for s.r == s.w {
		s.r, s.w = 0, 0
		if err := s.fill(); errors.Is(err, ErrDeadline) {
			if err := l.tick(); err != nil {
				return 0, err
			}
		} else if err != nil {
			return 0, err
		}
	}

	n := copy(p, s.buf[s.r:s.w])
	s.r += n
	return n, nil
}

// Fills returns the number of network reads that returned data. An increase shows that the server is alive.
func (s *Stream) Fills() uint64 { return s.socket.fills }

// Committed sets the commit time of the transaction being received. Data compares it with the
// messages' send times; both come from the server, so clock skew does not matter.
func (s *Stream) Committed(at time.Time) {
	s.late = serverTime(at.Add(backlogAge))
	s.pace.committed(serverTime(at), s.sent)
}

// Behind reports whether the last message passed to Data is part of a backlog, that is, was sent
// more than 100 ms after its commit.
func (s *Stream) Behind() bool { return s.behind }

// Unread returns how long the client has kept the server waiting: since the last message passed to Data was sent, or since a
// read has last left no data in the socket. The latter is longer if the socket is full. now is the server's time.
func (s *Stream) Unread(now time.Time) time.Duration {
	return max(time.Duration(serverTime(now)-s.sent)*time.Microsecond, time.Since(s.socket.emptyAt))
}

// Ended reports whether the server has closed or reset the connection, even if messages are unread.
// It is always false outside Linux, where only a write detects the close.
func (s *Stream) Ended() bool { return s.socket.ended() }

// SetReadDeadline sets the deadline for future reads and any blocked read.
func (s *Stream) SetReadDeadline(t time.Time) error { return s.conn.SetReadDeadline(t) }

// Close closes the connection, which interrupts a blocked read or write.
func (s *Stream) Close() error { return s.conn.Close() }

func (s *Stream) write(b []byte) error {
	if err := s.conn.SetWriteDeadline(time.Now().Add(WriteTimeout)); err != nil {
		return err
	}
	_, err := s.conn.Write(b)
	return err
}

// Message layouts; see "Streaming Replication Protocol" in the PostgreSQL manual.
const (
	// HeaderLen is the length of the XLogData header: 'w', start LSN, end LSN and send time.
	HeaderLen  = 1 + 8 + 8 + 8
	sendTimeAt = 1 + 8 + 8
	headLen    = HeaderLen + rowStartLen

	keepaliveLen = 1 + 8 + 8 + 1         // 'k', end of the WAL, send time, whether a reply is requested
	statusLen    = 1 + 8 + 8 + 8 + 8 + 1 // 'r', positions written, flushed and applied, time, whether a reply is requested
)

// epoch is the origin of PostgreSQL timestamps.
var epoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// serverTime is a time as PostgreSQL sends it: microseconds since its epoch.
func serverTime(t time.Time) int64 { return t.Sub(epoch).Microseconds() }

// Data returns the pgoutput payload of an XLogData message and updates Behind.
func (s *Stream) Data(msg []byte) ([]byte, error) {
	if len(msg) < HeaderLen {
		return nil, fmt.Errorf("protocol error: truncated XLogData of %d bytes", len(msg))
	}
	s.sent = int64(binary.BigEndian.Uint64(msg[sendTimeAt:]))
	s.behind = s.sent > s.late
	return msg[HeaderLen:], nil
}

// ParseKeepalive returns the LSN up to which the server has sent, and whether it requests a reply.
func ParseKeepalive(msg []byte) (end pglogrepl.LSN, reply bool, err error) {
	if len(msg) < keepaliveLen {
		return 0, false, fmt.Errorf("protocol error: truncated keepalive of %d bytes", len(msg))
	}
	return pglogrepl.LSN(binary.BigEndian.Uint64(msg[1:])), msg[17] != 0, nil
}

// SendStatus sends a standby status update. flush becomes the slot's confirmed_flush_lsn, which
// lets the server discard earlier changes. If reply is set, the server responds with a keepalive.
func (s *Stream) SendStatus(received, flush pglogrepl.LSN, now time.Time, reply bool) error {
	b := s.status[:]
	b[0] = CopyData
	binary.BigEndian.PutUint32(b[1:], 4+statusLen)
	b[5] = standbyStatusUpdate
	binary.BigEndian.PutUint64(b[6:], uint64(max(received, flush)))
	binary.BigEndian.PutUint64(b[14:], uint64(flush))
	binary.BigEndian.PutUint64(b[22:], uint64(flush))
	binary.BigEndian.PutUint64(b[30:], uint64(serverTime(now)))
	b[38] = 0

	if reply {
		b[38] = 1
	}

	return s.write(b)
}

// SendCopyDone asks the server to end the stream.
func (s *Stream) SendCopyDone() error { return s.write([]byte{CopyDone, 0, 0, 0, 4}) }

// ServerError turns the body of an ErrorResponse into the *pgconn.PgError that pgconn would return.
func ServerError(body []byte) error {
	var m pgproto3.ErrorResponse
	if err := m.Decode(body); err != nil {
		return fmt.Errorf("decode the server's error: %w", err)
	}
	return pgconn.ErrorResponseToPgError(&m)
}

// ServerNotice decodes the body of a NoticeResponse.
func ServerNotice(body []byte) (*pgconn.Notice, error) {
	var m pgproto3.NoticeResponse
	if err := m.Decode(body); err != nil {
		return nil, err
	}
	return (*pgconn.Notice)(pgconn.ErrorResponseToPgError((*pgproto3.ErrorResponse)(&m))), nil
}

const (
	denseGap     = 1000 // commit interval in microseconds below which reads are delayed
	maxReadDelay = 4 * time.Millisecond
)

// pace tracks moving averages over about 16 transactions, in microseconds on the server's clock.
type pace struct {
	last int64 // time of the latest commit
	gap  int64 // average interval between commits
	late int64 // average time from commit to send: WAL flush and walsender scheduling
}

func (p *pace) committed(at, sent int64) {
	p.gap += (min(max(at-p.last, 0), 8*denseGap) - p.gap) / 16
	p.late += (min(max(sent-at, 0), 100*denseGap) - p.late) / 16
	p.last = at
}

// readDelay returns how long to sleep before the next read. At high commit rates, waking up for
// every message competes with the walsender for CPU. Sleeping for the server's own commit-to-send
// delay batches several messages per read. There is no delay at low rates.
func (p *pace) readDelay() time.Duration {
	if p.gap >= denseGap {
		return 0
	}
	return min(time.Duration(p.late)*time.Microsecond, maxReadDelay)
}
