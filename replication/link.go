package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/walsender"
)

// closeCheckInterval is how often a session that is not reading checks whether the server has
// closed the connection. A standby can take over within a second of that.
const closeCheckInterval = 200 * time.Millisecond

// link is the replication connection. Whenever the stream goroutine reads or waits, link sends the status updates that are due,
// and renews the lease. The read deadline is its timer.
type link struct {
	env      *env
	control  *control
	tracker  *checkpoint.Tracker
	approval *approval
	room     *checkpoint.Waiter // a row was acknowledged or settled
	producer *producer
	status   *status
	timeout  time.Duration // wal_sender_timeout

	wire      *walsender.Stream
	assembler *walsender.Assembler // all messages that are acted on are read through it
	backlog   backlog
	onTick    func(now time.Time)

	received     pglogrepl.LSN // highest LSN received
	confirmed    pglogrepl.LSN // in the last status update that was sent
	keepaliveLSN pglogrepl.LSN // end of the WAL according to the last keepalive

	lastReceived time.Time // when data last arrived
	fills        uint64    // number of socket reads at lastReceived
	lastSent     time.Time // when the last status update was sent
	replyPending bool      // the server has requested a reply
	unsent       bool      // an LSN is ready to be confirmed in the next status update

	serverShutdown serverShutdown
	ending         bool // the session has begun to end
	copyDone       bool // the relay has ended the stream
	unanswered     bool // the walsender has not responded to that
}

// attach takes the connection after START_REPLICATION.
func (l *link) attach(wire *walsender.Stream, o walsender.AssemblerOptions) {
	l.wire = wire
	l.assembler = walsender.NewAssembler(wire, o)
}

// begin reports that the session streams, and sends the first status update. onTick runs before each periodic one.
func (l *link) begin(onTick func(now time.Time)) error {
	l.onTick = onTick
	now := time.Now()
	l.lastReceived = now
	l.env.deps.Lease.Renew(now, l.env.statusInterval, l.timeout)
	l.status.update(func(next *State) {
		next.Phase = PhaseStreaming
		next.Since = now
		next.LastMessage = now
		next.statusSentAt = now
		next.tracker = l.tracker
	})

	names := l.env.outbox.Names
	l.env.log.Info("streaming", "slot", names.Slot(), "publication", names.Publication(), "lsn", l.tracker.Confirmable().String())
	return l.tick()
}

// next returns the next message, as protocol 1 would have sent it, and the number of inserts that were omitted before it. While a
// held transaction is replayed nothing is read, so the read deadline cannot signal that a status update is due.
func (l *link) next() (typ byte, msg []byte, large, omitted int, err error) {
	if l.assembler.Replaying() && time.Now().After(l.statusDue()) {
		return 0, nil, 0, 0, walsender.ErrDeadline
	}

	typ, msg, large, err = l.assembler.Next()
	return typ, msg, large, l.assembler.Omitted(), err
}

// poll returns the next CopyData message for a stream that no longer takes rows. If none arrives in time, it requests a keepalive
// and returns nil. ok is false after an error or any other message.
func (l *link) poll(wait time.Duration) (msg []byte, ok bool) {
	if l.wire.SetReadDeadline(time.Now().Add(wait)) != nil {
		return nil, false
	}

	typ, msg, large, err := l.assembler.Next()
	l.wire.Discard(large)
	if typ == 0 && errors.Is(err, walsender.ErrDeadline) {
		return nil, l.sendStatus(true) == nil
	}
	return msg, err == nil && typ == walsender.CopyData && len(msg) > 0
}

// data returns the pgoutput message in an XLogData message.
func (l *link) data(msg []byte) ([]byte, error) {
	data, err := l.wire.Data(msg)
	if err == nil && l.wire.Fills() != l.backlog.fills { // once for each read, which spares most messages the clock
		l.observeBacklog()
	}
	return data, err
}

func (l *link) observeBacklog() {
	now := l.env.clock.Now()
	l.backlog.fills = l.wire.Fills()
	l.backlog.observe(now, l.wire.Unread(now))
}

// hasWaited reports whether a transaction belongs to a backlog.
func (l *link) hasWaited(committed time.Time) bool {
	l.observeBacklog()
	return l.backlog.includes(committed)
}

// isCurrent reports whether the server has nothing more to send.
func (l *link) isCurrent() bool { return !l.wire.Behind() || l.keepaliveLSN == l.received }

func (l *link) notice(n *pgconn.Notice) {
	l.env.log.Warn("notice from PostgreSQL", "severity", n.Severity, "message", n.Message, "detail", n.Detail)
}

// flush sends the produced events to Kafka before the goroutine blocks.
func (l *link) flush() { l.producer.window.Flush(l.wire.Behind()) }

// waitFor blocks until ready may have become true, wake fires, an interrupt arrives or a timer
// expires. It sends a status update if one is due. Callers must recheck their condition.
func (l *link) waitFor(ready func() bool, wake <-chan struct{}) error {
	l.flush()
	l.room.Arm()
	if ready() || l.control.interrupted.Load() {
		return nil
	}

	due := time.Until(l.statusDue())
	timer := time.NewTimer(min(due, closeCheckInterval))
	defer timer.Stop()

	select {
	case <-l.room.C:
	case <-l.control.wake:
	case <-wake:
	case <-timer.C:
		if due <= closeCheckInterval {
			return l.tick()
		}
	}

	return nil
}

// waitConnected is waitFor for callers that will produce more rows. It fails if the server has
// closed the connection, because another relay may have published the buffered rows by now.
func (l *link) waitConnected(ready func() bool, wake <-chan struct{}) error {
	err := l.waitFor(ready, wake)
	l.resetSilence() // time spent not reading does not count as server silence
	if err == nil && l.wire.Ended() {
		return errConnectionClosed
	}
	return err
}

// endCopy asks the server to end the COPY, and records whether it has responded in time.
func (l *link) endCopy(patience time.Duration) error {
	l.copyDone = true
	if err := l.wire.SendCopyDone(); err != nil {
		return fmt.Errorf("end the stream: %w", err)
	}

	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		if err := l.wire.SetReadDeadline(deadline); err != nil { // set each time, because control.interrupt overwrites it
			return err
		}

		typ, _, large, err := l.wire.Next()
		l.wire.Discard(large)

		failed := err != nil && !errors.Is(err, walsender.ErrDeadline)
		ended := typ == walsender.CopyDone || typ == walsender.CommandComplete || typ == walsender.ErrorResponse || typ == walsender.ReadyForQuery
		if failed || ended {
			return nil
		}
	}

	l.unanswered = true
	return nil // whatever is not confirmed will be sent again
}

// releaseWalsender terminates the session's own walsender unless that responds, however the session has
// ended. While it works through a large transaction it does not notice a disconnect, and keeps the
// advisory lock and the slot from the next leader.
func (l *link) releaseWalsender(ctx context.Context, conn *pgx.Conn) {
	if !l.copyDone && ctx.Err() == nil && !l.wire.Ended() {
		_ = l.endCopy(busyTimeout) // the session already has its result
	}
	if !l.unanswered {
		return
	}

	if err := l.terminateWalsender(ctx, conn); err != nil {
		l.env.log.Info("could not terminate the busy walsender: the next session waits until it exits", "pid", l.env.origin.pid, "error", err)
	}
}

// terminateWalsender uses conn, or a new connection if that has ended with the session.
func (l *link) terminateWalsender(ctx context.Context, conn *pgx.Conn) (err error) {
	if conn.IsClosed() {
		connecting, done := context.WithTimeout(ctx, finishTimeout)
		defer done()
		conn, err = l.env.connectSameServer(connecting)
		if err != nil {
			return err
		}
		defer postgres.Close(conn.PgConn())
	}

	ctx, done := context.WithTimeout(ctx, finishTimeout)
	defer done()

	return slot.Terminate(ctx, conn, l.env.outbox.Names.Slot(), l.env.origin.pid)
}
