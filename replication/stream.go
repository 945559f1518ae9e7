package replication

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres/walsender"
	"walrelay/replication/reread"
	"walrelay/replication/slotlifecycle"
)

// stream is the loop of the goroutine that owns the replication connection.
type stream struct {
	env       *env
	control   *control
	tracker   *checkpoint.Tracker
	lifecycle *slotlifecycle.Controller
	overlap   *slotlifecycle.Overlap
	rereading *reread.Memory

	// Each of these uses only those above it.
	producer     *producer
	link         *link
	lookup       *reread.Lookup
	txns         *txnReader
	shutdown     *shutdown
	rows         *rowPath
	retry        *backgroundRetry
	backPressure delivery.BackPressure
}

// run reads, publishes and confirms until the session ends.
func (s *stream) run(context.Context) error {
	s.producer.begin(s.shutdown.wait)
	err := s.link.begin(s.release)
	for err == nil {
		err = s.step()
	}
	return s.shutdown.finish(err)
}

// step handles one message, unless something else must come first.
func (s *stream) step() error {
	if s.control.interrupted.Load() {
		if err := s.shutdown.handleInterrupt(); err != nil {
			return err
		}
	}

	switch window := s.producer.window; {
	case window.NeedsResend():
		return window.Resend()
	case window.Broken(): // another error may have followed a rejection, without an interrupt
		return window.Failure()
	case s.shutdown.hasFinishedReading():
		return s.shutdown.endGracefully()
	case s.retry.due.Load() && !s.shutdown.hasBegun():
		return s.retry.step()
	case !s.producer.hasRoom():
		s.backPressure.WarnIfBlocked(s.env.log, s.env.deps.Publisher.Waiting(), s.tracker.InFlight())
		return s.link.waitConnected(s.producer.hasRoom, s.env.deps.Publisher.Wake())
	}
	return s.read()
}

// read handles the next message, or the timeout after which a status update is due.
func (s *stream) read() error {
	typ, msg, large, omitted, err := s.link.next()
	if omitted > 0 {
		s.txns.skip(omitted)
	}

	switch {
	case err == nil:
	case errors.Is(err, walsender.ErrDeadline):
		return s.link.tick()
	case errors.Is(err, walsender.ErrNeedsProtocol1):
		return s.shutdown.fallBack(err)
	default:
		return fmt.Errorf("read the stream: %w", err)
	}

	if err := s.link.checkLease(); err != nil {
		return err
	}
	if large > 0 {
		return s.readLarge(typ, large)
	}
	return s.handle(typ, msg)
}

// handle processes one protocol message.
func (s *stream) handle(typ byte, msg []byte) error {
	switch typ {
	case walsender.CopyData:
		if len(msg) == 0 {
			return errors.New("replication protocol error: empty CopyData")
		}

		switch msg[0] {
		case walsender.XLogData:
			return s.rows.handle(msg)
		case walsender.PrimaryKeepalive:
			return s.keepalive(msg)
		}
		return fmt.Errorf("replication protocol error: CopyData of unknown type %q", msg[0])
	case walsender.ErrorResponse:
		return s.serverError(walsender.ServerError(msg))
	case walsender.NoticeResponse:
		if n, err := walsender.ServerNotice(msg); err == nil {
			s.link.notice(n)
		}
		return nil
	case walsender.ParameterStatus:
		return nil
	case walsender.CopyDone, walsender.CommandComplete:
		return errors.New("the server has ended the stream")
	}
	return fmt.Errorf("replication protocol error: unexpected message %q", typ)
}

func (s *stream) keepalive(msg []byte) error {
	s.link.resetSilence()
	end, reply, err := walsender.ParseKeepalive(msg)
	if err != nil {
		return err
	}
	if err := s.txns.keepalive(end); err != nil {
		return err
	}

	s.link.keepalive(end)
	if !reply {
		return nil
	}
	return s.link.reply(end)
}

// readLarge decodes a message that is too large to buffer while reading it. The decoder keeps only
// the values that identify the row, so memory stays bounded.
func (s *stream) readLarge(typ byte, n int) error {
	r := s.link.wire.Large(s.onReadTimeout)
	var header [walsender.HeaderLen]byte
	if typ != walsender.CopyData || n < len(header) {
		return fmt.Errorf("replication protocol error: message %q of %d bytes", typ, n)
	}

	if _, err := io.ReadFull(r, header[:]); err != nil {
		return fmt.Errorf("read the stream: %w", err)
	}

	if header[0] != walsender.XLogData {
		return fmt.Errorf("replication protocol error: CopyData of type %q and %d bytes", header[0], n)
	}

	return s.rows.apply(s.rows.decoder.DecodeLarge(r, n-len(header)))
}

// onReadTimeout runs if the read deadline expires inside a message. It must handle a pending
// interrupt, or the deadline would stay in the past and every read would time out.
func (s *stream) onReadTimeout() error {
	if s.control.interrupted.Load() {
		return s.shutdown.handleInterrupt()
	}
	return s.link.tick()
}

// release ends what only a rejected batch, or the rows that preceded the session, have needed.
func (s *stream) release(now time.Time) {
	s.producer.window.FinishIsolation()
	if s.link.received < max(s.env.origin.walEnd, s.overlap.Until()) {
		return
	}

	s.overlap.Free()
	if s.link.isCurrent() && !s.tracker.InTransaction() && !s.shutdown.hasBegun() { // no write may follow the last confirmation
		s.rereading.CaughtUp()
	}
	s.lookup.CloseIfIdle(now)
}

// serverError handles an error with which the server has ended the stream.
func (s *stream) serverError(err error) error {
	// A transaction in progress may yet be rolled back, so only protocol 1 shows whether the error matters, and which transaction has it.
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && s.link.assembler.InBlock() && pg.SeverityUnlocalized == "ERROR" {
		return s.shutdown.fallBack(err)
	}

	skipTo := s.env.origin.walEnd
	if s.tracker.InTransaction() {
		skipTo = s.txns.current.begin.FinalLSN + 1 // inside the commit record: skips this transaction only
	}
	return classifyStreamError(s.env, s.lifecycle, err, skipTo)
}
