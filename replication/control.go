package replication

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres/leader"
)

// control is how the other goroutines wake the stream goroutine from a read or a wait, and tell it why.
type control struct {
	stopCtx  context.Context // ends when the relay is asked to stop
	abortCtx context.Context // ends when the session must end at once
	conn     net.Conn        // the replication connection

	interrupted atomic.Bool   // shutdown.handleInterrupt must run
	wake        chan struct{} // delivers the interrupt to link.waitFor

	failure atomic.Pointer[error]                 // why the settle goroutine ended, or the session was aborted
	restart atomic.Pointer[delivery.RestartError] // why the session must end gracefully, or nil
}

func newControl(stopCtx, abortCtx context.Context, conn net.Conn) *control {
	return &control{stopCtx: stopCtx, abortCtx: abortCtx, conn: conn, wake: make(chan struct{}, 1)}
}

// interrupt wakes the stream goroutine. It sets the flag before the read deadline, and link.setDeadline
// checks the flag after setting its own deadline, so no interrupt is lost.
func (c *control) interrupt() {
	c.interrupted.Store(true)
	select {
	case c.wake <- struct{}{}:
	default:
	}
	c.conn.SetReadDeadline(time.Unix(1, 0))
}

// requestRestart makes the stream goroutine end the session. The settle goroutine keeps running
// meanwhile: rows left unsettled would be redelivered if the relay stopped before the next session.
func (c *control) requestRestart(why *delivery.RestartError) {
	if c.restart.CompareAndSwap(nil, why) {
		c.interrupt()
	}
}

// fail ends the session without draining it.
func (c *control) fail(err error) {
	c.failure.CompareAndSwap(nil, &err)
	c.interrupt()
}

func (c *control) failed() bool { return c.failure.Load() != nil }

// stopping reports whether the relay has been asked to stop.
func (c *control) stopping() bool { return c.stopCtx.Err() != nil }

// approval is what the settle goroutine allows the stream to confirm.
type approval struct {
	tracker   *checkpoint.Tracker
	watermark atomic.Pointer[checkpoint.Watermark] // the last one that was approved
	trusted   atomic.Bool                          // the last check found the publication intact, so keepalives may be confirmed

	// The stream increments requested to get an approval at once.
	requested, served atomic.Int64
	walEnd            atomic.Uint64 // the server's flush LSN after the last approval
}

func newApproval(tracker *checkpoint.Tracker) *approval {
	a := &approval{tracker: tracker}
	a.watermark.Store(new(tracker.Watermark()))
	a.trusted.Store(true) // the controller has just checked the publication
	return a
}

func (a *approval) lsn() pglogrepl.LSN { return a.watermark.Load().LSN }
func (a *approval) pending() bool      { return a.served.Load() < a.requested.Load() }

// request asks the settle goroutine to store the progress now, so that the stream can confirm the latest settled LSN.
func (a *approval) request() {
	a.requested.Add(1)
	a.tracker.Wake()
}

// idle makes an LSN confirmable before which the stream has no further commit, unless the publication may be omitting rows.
func (a *approval) idle(lsn pglogrepl.LSN) {
	if a.trusted.Load() {
		a.tracker.Idle(lsn)
	}
}

// observed is what the stream has seen of the rows, and the settle goroutine must know before it settles them.
type observed struct {
	firstLive  atomic.Uint64 // token of the first row that committed after the session began, or 0
	replaced   atomic.Bool   // a row came from a table that has been dropped or replaced
	newColumns atomic.Bool   // the table has gained a column since the session inspected it
}

// Reasons for which the relay itself ends a session. The supervisor then starts a new one.
var (
	errConnectionClosed = errors.New("PostgreSQL closed the replication connection while the relay was not reading it")
	errFilterChanged    = &delivery.RestartError{Reason: delivery.ReasonSchemaChanged, Text: "the publication's row filter was changed: restarting the session"}
	errTableRenamed     = &delivery.RestartError{Reason: delivery.ReasonSchemaChanged, Text: "the table was renamed: inspecting it again"}
	errSilent           = errors.New("no message from PostgreSQL for longer than wal_sender_timeout: another relay may have taken over")
	errWalsender        = errors.New("the walsender of this relay has exited, although its connection appears open")
	errServerShutdown   = errors.New("the server is shutting down and waits for this relay to disconnect")
)

// ErrMissed ends a session whose reconciliation scan has found rows. The next session publishes them from the
// table before it streams.
var ErrMissed = errors.New("rows that were not in the stream are published from the table")

// IsServerShutdown reports whether the session ended to let PostgreSQL shut down.
func IsServerShutdown(err error) bool { return errors.Is(err, errServerShutdown) }

// Expired reports whether the session ended because the process or its connection stalled for
// longer than wal_sender_timeout.
func Expired(err error) bool { return errors.Is(err, leader.ErrExpired) || errors.Is(err, errSilent) }

// endedSilently reports whether the connection ended without an error message, as it does when
// wal_sender_timeout expires. If the server had not read the last status update, the relay sees a
// TCP reset instead of EOF. pgx reports ErrConnClosed if an earlier call has seen either.
func endedSilently(err error) bool {
	for _, end := range []error{io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, syscall.EPIPE, pgconn.ErrConnClosed, errWalsender, errSilent} {
		if errors.Is(err, end) {
			return true
		}
	}
	return false
}
