package pgfake

import (
	"encoding/binary"
	"errors"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"golang.org/x/sync/errgroup"
)

const (
	// flushAt is the number of bytes that a walsender buffers before it writes.
	flushAt = 16 << 10
	// quiet is the minimum interval between identical keepalives. Without it, the exchange with a
	// client that answers each one would never block, and synctest's clock would not advance.
	quiet = 10 * time.Millisecond
)

// Reasons for a stream to end other than CopyDone. Only errFailed sends the client an error.
var (
	errPeerGone = errors.New("the client is gone")
	errTimeout  = errors.New("wal_sender_timeout")
	errShutdown = errors.New("the server is stopping and everything is confirmed")
	errFailed   = errors.New("the stream failed")
)

// walsender is one stream. The backend's goroutine reads the client's statuses, send's goroutine
// writes; what both use is guarded by s.mu.
type walsender struct {
	s          *Server
	c          *Conn
	slot       *slot
	generation int // Server.generation when the stream began
	start      lsn // transactions that committed before this LSN are not sent
	wake       chan struct{}
	timeout    time.Duration // wal_sender_timeout; 0: none
	messages   bool          // the client has asked for logical messages
	streaming  bool          // and for transactions in progress

	// Owned by the send goroutine.
	next      int               // entry to decode next
	open      *Txn              // transaction that is being sent
	row       int               // index of the next row of open to send
	relations map[uint32]*shape // last Relation message sent, by OID
	buffers   []*buffered       // transactions in progress, with protocol 2
	queue     [][]byte          // messages of protocol 2 that are due; nil is where FailStream applies
	queued    entry             // which has caused them
	lastStep  time.Time         // while it is busy

	// Guarded by s.mu.
	sent        lsn // end of the last decoded record, as reported in keepalives
	highestSent lsn // highest LSN sent to the client
	write       lsn
	flush       lsn
	lastReply   time.Time
	pinged      bool // a reply was asked for and has not come
	requested   bool // the client asks for a keepalive
	copyDone    bool // the client wants to end the stream
	ended       bool // the client is gone
	failed      bool // the stream ended with an error of the server
	lastPing    struct {
		sent lsn
		at   time.Time
	}
	streamCheck streamCheck
}

func newWalsender(c *Conn, sl *slot, start lsn) *walsender {
	s := c.s
	return &walsender{
		s: s, c: c, slot: sl, generation: s.generation, start: start,
		wake:        make(chan struct{}, 1),
		timeout:     c.duration("wal_sender_timeout"),
		next:        s.wal.at(sl.restart),
		relations:   make(map[uint32]*shape),
		sent:        sl.confirmed,
		highestSent: sl.confirmed,
		lastReply:   time.Now(),
	}
}

// nudge wakes the send goroutine.
func (w *walsender) nudge() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// serve runs the stream until the client ends it (nil) or the connection is over (net.ErrClosed).
func (w *walsender) serve() error {
	c := w.c
	if err := c.nc.SetReadDeadline(time.Time{}); err != nil {
		return err
	}

	c.send(&pgproto3.CopyBothResponse{OverallFormat: 0})
	w.s.mu.Lock()
	w.keepaliveLocked(false) // the first keepalive carries confirmed_flush_lsn
	w.s.mu.Unlock()
	if err := c.flush(); err != nil {
		w.leave()
		return errors.Join(net.ErrClosed, err)
	}

	var group errgroup.Group
	group.Go(func() error {
		err := w.send()
		w.leave()
		if err != nil && !errors.Is(err, errFailed) {
			_ = c.nc.Close() // makes w.receive return
		}
		return err
	})

	received := w.receive()
	sent := group.Wait()
	if err := errors.Join(received, sent); err != nil {
		return errors.Join(net.ErrClosed, err)
	}
	c.send(&pgproto3.CommandComplete{CommandTag: []byte("COPY 0")})
	c.send(&pgproto3.CommandComplete{CommandTag: []byte("START_REPLICATION")})
	return nil
}

// leave ends the stream, and releases the slot if the connection stays open. Otherwise
// Server.forget releases it, with a delay of SlotLinger.
func (w *walsender) leave() {
	w.s.mu.Lock()
	defer w.s.mu.Unlock()
	if w.c.stream != w {
		return
	}

	w.c.stream = nil
	w.s.checker.endedLocked(w)
	if w.copyDone || w.failed {
		w.slot.active = nil
	}
	w.s.cond.Broadcast()
}

// receive reads the client's side until CopyDone (nil) or the end of the connection.
func (w *walsender) receive() error {
	for {
		msg, err := w.c.be.Receive()
		if err != nil {
			w.gone()
			return errors.Join(errPeerGone, err)
		}

		switch msg := msg.(type) {
		case *pgproto3.CopyData:
			if len(msg.Data) == 34 && msg.Data[0] == 'r' {
				w.status(msg.Data)
			}
		case *pgproto3.CopyDone:
			w.s.mu.Lock()
			w.copyDone = true
			w.s.mu.Unlock()
			w.nudge()
			return nil
		case *pgproto3.Terminate:
			w.gone()
			return errPeerGone
		}
	}
}

func (w *walsender) gone() {
	w.s.mu.Lock()
	w.ended = true
	w.s.mu.Unlock()
	_ = w.c.nc.Close() // interrupts a blocked write
	w.nudge()
}

// status takes a standby status update: 'r', write, flush, apply, time, reply requested.
func (w *walsender) status(b []byte) {
	s := w.s
	write := lsn(binary.BigEndian.Uint64(b[1:]))
	flush := lsn(binary.BigEndian.Uint64(b[9:]))
	apply := lsn(binary.BigEndian.Uint64(b[17:]))
	s.mu.Lock()
	if w.c.stream != w { // the stream has failed, but the client has not seen the error yet
		s.mu.Unlock()
		return
	}

	s.checker.statusLocked(w, write, flush, apply)
	w.write = write
	w.flush = max(w.flush, flush)
	w.lastReply = time.Now()
	w.pinged = false
	w.requested = w.requested || b[33] != 0
	if flush != 0 {
		w.slot.confirm(flush)
	}

	s.cond.Broadcast()
	s.mu.Unlock()
	if w.timeout > 0 {
		_ = w.c.nc.SetWriteDeadline(time.Now().Add(w.timeout))
	}
	w.nudge()
}

// send writes the stream. It returns nil after the client's CopyDone, or else why the stream ended.
func (w *walsender) send() error {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		wait, err := w.step()
		switch {
		case errors.Is(err, errShutdown):
			w.c.send(&pgproto3.CommandComplete{CommandTag: []byte("COPY 0")})
			return errors.Join(err, w.c.flush())
		case errors.Is(err, errFailed):
			return errors.Join(err, w.c.ready())
		case err == io.EOF:
			return w.c.flush()
		case err != nil:
			return err
		}

		if len(w.c.out) > 0 && (wait > 0 || len(w.c.out) >= flushAt) {
			if err := w.push(); err != nil {
				return err
			}
			continue // a status may have come meanwhile
		}
		if wait == 0 {
			continue
		}

		timer.Reset(wait)
		select {
		case <-w.wake:
		case <-timer.C:
		}
	}
}

// push writes the buffered messages. If the client does not read, it blocks until
// wal_sender_timeout.
func (w *walsender) push() error {
	w.s.mu.Lock()
	var by time.Time
	if w.timeout > 0 {
		by = w.lastReply.Add(w.timeout)
	}

	ended := w.ended
	w.s.mu.Unlock()
	if ended {
		return errPeerGone
	}
	if err := w.c.nc.SetWriteDeadline(by); err != nil {
		return err
	}

	err := w.c.flush()
	if isTimeout(err) {
		return errTimeout
	}
	return err
}
