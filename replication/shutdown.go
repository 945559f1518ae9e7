package replication

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/slot"
	"walrelay/postgres/walsender"
)

// shutDown ends the session gracefully. Callers prefer a transaction boundary, because only whole
// transactions can be confirmed.
func (s *session) shutDown() error {
	if !s.stopping() { // a restart: leave locked rows to the next session
		s.awaitInFlight() // so that the stored progress covers them, even if Kafka is slow
		s.shutdown.err = errors.Join(s.signals.restart.Load(), s.drain(finishTimeout))
		return errEnded
	}

	s.log.Info("stopping: waiting for events in flight", "in_flight", s.tracker.InFlight(), "unsettled", s.tracker.Unsettled())
	s.shutdown.err = s.drain(0)
	return errEnded
}

// drain waits until all produced events are acknowledged and settled, confirms them and closes the
// stream. A limit of 0 waits until the session is aborted. After a failure or timeout it still
// confirms the progress made so far.
func (s *session) drain(limit time.Duration) error {
	var deadline time.Time
	if limit > 0 {
		deadline = time.Now().Add(limit)
	}

	var err error
	for s.discardQueued(); err == nil && !s.drained(); s.discardQueued() {
		s.signals.interrupted.Store(false)
		if failure := s.failure(); failure != nil && !s.haltsAtRejection() {
			err = failure
			break
		}

		if !deadline.IsZero() && time.Now().After(deadline) && !s.stopping() { // during shutdown, RELAY_SHUTDOWN_TIMEOUT applies instead
			if s.defersSettling() && s.window.Drained() {
				break
			}
			err = fmt.Errorf("%d events were not acknowledged and %d rows not marked or deleted within %v", s.window.Outstanding(), s.tracker.Unsettled(), limit)
			break
		}

		if err := s.waitFor(s.drained, s.deps.Publisher.Wake()); err != nil {
			return err
		}
	}

	if s.stopping() && s.source.beforeStop != nil {
		s.source.beforeStop(s.lookup.ctx)
	}
	if s.shutdown.idleUntil != 0 && s.feedback.trusted.Load() {
		s.tracker.Idle(s.shutdown.idleUntil)
	}

	if s.awaitApproval(time.Now().Add(finalTimeout)) && err == nil && s.stopping() {
		if n := s.tracker.Unsettled(); n > 0 && s.defersSettling() {
			s.log.Info("stopping before all published rows are marked or deleted: the next relay completes that", "rows", n)
		} else {
			s.confirmOwnWrites()
		}
	}

	return errors.Join(err, s.closeStream())
}

// discardQueued withdraws events that are queued for unavailable topics. The next session resends them.
func (s *session) discardQueued() {
	if n := s.window.DiscardQueued(); n > 0 {
		s.log.Info("stopping without publishing events for unavailable topics", "events", n)
	}
}

// drained reports whether nothing is in flight, and all acknowledged rows are either settled or may
// be left to the next relay.
func (s *session) drained() bool {
	if !s.window.Drained() {
		return false
	}
	leaves := s.defersSettling() && s.stopping() && !s.shutdown.since.IsZero() && time.Since(s.shutdown.since) > s.source.settleTimeout
	return leaves || len(s.tracker.Pending(nil, 1)) == 0
}

// closeStream sends the final status update and waits for the server to end the COPY.
func (s *session) closeStream() error {
	if err := s.sendStatus(false); err != nil {
		return fmt.Errorf("send the last status: %w", err)
	}

	if s.signals.restart.Load() == errToProtocol1 && !s.stopping() {
		return nil // the server would first send the rest of its block, and the next session knows the position anyway
	}
	return s.endCopy(2 * time.Second)
}

// endCopy asks the server to end the COPY, and records whether it has responded in time.
func (s *session) endCopy(patience time.Duration) error {
	s.shutdown.copyDone = true
	if err := s.wire.SendCopyDone(); err != nil {
		return fmt.Errorf("end the stream: %w", err)
	}

	for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
		if err := s.wire.SetReadDeadline(deadline); err != nil { // set each time, because session.interrupt overwrites it
			return err
		}

		typ, _, large, err := s.wire.Next()
		s.wire.Discard(large)

		failed := err != nil && !errors.Is(err, walsender.ErrDeadline)
		ended := typ == walsender.CopyDone || typ == walsender.CommandComplete || typ == walsender.ErrorResponse || typ == walsender.ReadyForQuery
		if failed || ended {
			return nil
		}
	}

	s.shutdown.unanswered = true
	return nil // whatever is not confirmed will be sent again
}

// releaseWalsender terminates the session's own walsender unless that responds, however the session has
// ended. While it works through a large transaction it does not notice a disconnect, and keeps the
// advisory lock and the slot from the next leader.
func (s *session) releaseWalsender(ctx context.Context, conn *pgx.Conn) {
	if !s.shutdown.copyDone && ctx.Err() == nil && !s.wire.Ended() {
		_ = s.endCopy(busyTimeout) // the session already has its result
	}
	if !s.shutdown.unanswered {
		return
	}

	if err := s.terminateWalsender(ctx, conn); err != nil {
		s.log.Info("could not terminate the busy walsender: the next session waits until it exits", "pid", s.origin.pid, "error", err)
	}
}

// terminateWalsender uses conn, or a new connection if that has ended with the session.
func (s *session) terminateWalsender(ctx context.Context, conn *pgx.Conn) (err error) {
	if conn.IsClosed() {
		connecting, done := context.WithTimeout(ctx, finishTimeout)
		defer done()
		conn, err = s.connectSameServer(connecting)
		if err != nil {
			return err
		}
		defer postgres.Close(conn.PgConn())
	}

	ctx, done := context.WithTimeout(ctx, finishTimeout)
	defer done()

	return slot.Terminate(ctx, conn, s.outbox.Names.Slot(), s.origin.pid)
}

// pg_upgrade migrates a slot only if it has confirmed every transaction of its database. A stopping
// relay therefore reads up to the end of the WAL, and then confirms its own last writes.
const (
	finalTimeout = 3 * time.Second       // bounds each of these steps
	finalPause   = 10 * time.Millisecond // between two requests for the server's position
	finalRounds  = 4                     // attempts to confirm the end of the WAL, which a busy server keeps moving
	catchUpBytes = 1 << 20               // a larger backlog is left to the next relay

	// A walsender that is busy with a large transaction is not waited for.
	busySilence = time.Second            // it has sent nothing for this long, although it has WAL to send
	busyTimeout = 250 * time.Millisecond // it is still far behind after this long
)

// catchingUp reports whether a relay that is shutting down should keep reading, because it can soon
// finish the events that committed before the shutdown began.
func (s *session) catchingUp() bool {
	if !s.stopping() || time.Since(s.shutdown.since) > min(finalTimeout, s.source.settleTimeout/2) {
		return false
	}

	if s.shutdown.target == 0 {
		if s.approval.pending() {
			return true
		}
		s.shutdown.target = pglogrepl.LSN(s.approval.walEnd.Load())
	}

	lag := slot.Lag(s.shutdown.target, max(s.feedback.received, s.origin.confirmed))
	silent := min(time.Since(s.shutdown.since), time.Since(s.feedback.lastReceived)) > busySilence
	return lag <= catchUpBytes && (lag > 0 && !silent || len(s.deps.Publisher.Waiting()) > 0)
}

// awaitApproval waits until the settle goroutine has stored the latest settled LSN, so that it may
// be confirmed. It reports whether that happened before the deadline.
func (s *session) awaitApproval(deadline time.Time) bool {
	served := func() bool { return !s.approval.pending() }
	for s.requestApproval(); !served(); {
		s.signals.interrupted.Store(false)
		if s.signals.sqlFailure.Load() != nil || time.Now().After(deadline) || s.waitFor(served, nil) != nil {
			return false
		}
	}
	return true
}

// confirmOwnWrites advances the slot past the WAL of the relay's own last updates, as pg_upgrade
// requires. It gives up silently, for example if a new row arrives: the next relay continues from
// there.
func (s *session) confirmOwnWrites() {
	if !s.feedback.trusted.Load() || s.tracker.InTransaction() || s.tracker.InFlight() > 0 {
		return
	}

	deadline := time.Now().Add(finalTimeout)
	for range finalRounds {
		end := pglogrepl.LSN(s.approval.walEnd.Load())
		if s.approval.watermark.Load().LSN >= end {
			return
		}
		if reached := s.idleTo(end, deadline); !s.awaitApproval(deadline) || !reached {
			return
		}
	}
}

// idleTo reads keepalives until lsn can be confirmed. It returns false if a row arrives, the
// walsender is busy or the deadline passes first.
func (s *session) idleTo(lsn pglogrepl.LSN, deadline time.Time) bool {
	for began := time.Now(); s.tracker.Confirmable() < lsn; {
		at := s.tracker.Confirmable()
		if time.Since(began) > busyTimeout && (at < s.shutdown.target || slot.Lag(lsn, at) > catchUpBytes) {
			return false
		}
		if time.Now().After(deadline) || s.wire.SetReadDeadline(time.Now().Add(finalPause)) != nil {
			return false
		}

		typ, msg, large, err := s.assembler.Next()
		s.wire.Discard(large)
		if typ == 0 && errors.Is(err, walsender.ErrDeadline) && s.sendStatus(true) == nil {
			continue
		}
		if err == nil && typ == walsender.CopyData && isBeginOrCommit(msg) && s.handle(typ, msg) == nil {
			continue // PostgreSQL 14 sends empty transactions
		}
		if err != nil || typ != walsender.CopyData || len(msg) == 0 || msg[0] != walsender.PrimaryKeepalive {
			return false
		}

		end, _, err := walsender.ParseKeepalive(msg)
		if err != nil {
			return false
		}
		s.tracker.Idle(end)
	}
	return true
}

func isBeginOrCommit(msg []byte) bool {
	if len(msg) <= walsender.HeaderLen || msg[0] != walsender.XLogData {
		return false
	}
	kind := decoder.Kind(msg[walsender.HeaderLen])
	return kind == decoder.KindBegin || kind == decoder.KindCommit
}
