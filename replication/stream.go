package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/postgres/walsender"
	"walrelay/replication/slotlifecycle"
)

// stream reads, publishes and confirms until the session ends.
func (s *session) stream(abortCtx context.Context) error {
	now := time.Now()
	s.feedback.lastReceived = now
	s.deps.Lease.Renew(now, s.source.cfg.StatusInterval, s.source.timeout.value)
	s.source.update(func(next *State) {
		next.Phase = PhaseStreaming
		next.Since = now
		next.LastMessage = now
		next.statusSentAt = now
		next.tracker = s.tracker
	})

	s.log.Info("streaming", "slot", s.outbox.Names.Slot(), "publication", s.outbox.Names.Publication(), "lsn", s.tracker.Confirmable().String())

	err := s.tick()
	for err == nil {
		err = s.step()
	}
	defer s.awaitInFlight()
	return s.endStream(abortCtx, err)
}

// endStream finishes what it can after the error that has stopped the stream, and returns the session's result.
func (s *session) endStream(abortCtx context.Context, err error) error {
	var poison *delivery.PoisonError
	var skip *slotlifecycle.Undecodable
	switch {
	case s.haltsAtRejection():
		return cmp.Or(s.window.Failure(), s.drain(drainTimeout)) // advancing the slot past it would leave earlier rows pending
	case errors.Is(err, errEnded):
		return s.shutdown.err
	case abortCtx.Err() != nil:
		return delivery.Leaving(delivery.IsUnconfirmed(err), abortCtx.Err()) // err can be that of a background retry
	case errors.Is(err, delivery.ErrCutover):
		return s.stopAt()
	case errors.As(err, &skip):
		return s.drainBefore(skip)
	case errors.As(err, &poison):
		return s.haltAtPoison(err)
	}
	return err
}

// haltAtPoison settles the earlier rows first, so that the next session starts at the poison event.
func (s *session) haltAtPoison(err error) error {
	drainErr := s.drain(drainTimeout)
	if earlier := s.window.Failure(); earlier != nil { // it must be resolved first, or every session would end here
		return earlier
	}
	if earlier, halts := errors.AsType[*delivery.PoisonError](drainErr); halts { // likewise: its dead letter could not be written
		return earlier
	}
	if drainErr != nil && !s.window.Drained() { // the advice to skip the event could skip unpublished ones too
		return drainErr
	}
	return errors.Join(err, drainErr)
}

// haltsAtRejection reports whether the only failure is that of one record, which cannot be dead-lettered.
func (s *session) haltsAtRejection() bool {
	failure, failed := errors.AsType[*delivery.PublishError](s.window.Failure())
	deadLetters, _ := s.deps.DeadLetters.Buffer.Enabled()
	return failed && failure.Alone && !deadLetters && s.shutdown.since.IsZero() && s.signals.sqlFailure.Load() == nil
}

// awaitInFlight keeps the advisory lock until Kafka has answered for every produced event.
// Otherwise those events could arrive after newer ones from the next leader. It returns early if
// either connection fails.
func (s *session) awaitInFlight() {
	drained := func() bool {
		s.window.DiscardQueued() // events queued for unavailable topics were never sent
		return s.window.Drained()
	}
	for !drained() && s.signals.sqlFailure.Load() == nil && !s.wire.Ended() {
		s.signals.interrupted.Store(false)
		if s.waitFor(drained, s.deps.Publisher.Wake()) != nil {
			return
		}
	}
}

// step handles one message, interrupt or timeout.
func (s *session) step() error {
	if s.signals.interrupted.Load() {
		if err := s.handleInterrupt(); err != nil {
			return err
		}
	}

	if s.window.NeedsResend() {
		return s.window.Resend()
	}
	if s.window.Broken() { // another error may have followed a rejection, without an interrupt
		return s.window.Failure()
	}
	if s.hasFinishedReading() {
		return s.shutDown()
	}
	if s.retrySchedule.due.Load() && s.shutdown.since.IsZero() {
		return s.stepBackgroundRetry()
	}
	if !s.hasRoom() {
		s.backPressure.WarnIfBlocked(s.log, s.deps.Publisher.Waiting(), s.tracker.InFlight())
		return s.waitConnected(s.hasRoom, s.deps.Publisher.Wake())
	}

	typ, msg, large, err := s.next()
	if errors.Is(err, walsender.ErrDeadline) {
		return s.tick()
	}
	if err != nil {
		return s.readFailed(err)
	}

	if err := s.checkLease(); err != nil {
		return err
	}

	if large > 0 {
		return s.readLarge(typ, large)
	}

	return s.handle(typ, msg)
}

// hasFinishedReading reports whether a session that is ending should read no more. It tries to finish the current transaction.
func (s *session) hasFinishedReading() bool {
	if s.shutdown.since.IsZero() || s.catchingUp() {
		return false
	}
	return !s.tracker.InTransaction() || time.Since(s.shutdown.since) > finishTimeout
}

// errEnded exits the stream loop. The session's result, which may be nil, is in shutdown.err.
var errEnded = errors.New("the session has ended")

// handleInterrupt reacts to a failure, a shutdown, a requested restart or a new LSN to confirm.
func (s *session) handleInterrupt() error {
	s.signals.interrupted.Store(false)
	if err := s.failure(); err != nil && (!s.window.NeedsResend() || s.signals.sqlFailure.Load() != nil) {
		s.shutdown.err = err
		return errEnded
	}

	if s.shutdown.since.IsZero() && (s.stopping() || s.signals.restart.Load() != nil) {
		s.shutdown.since = time.Now()
		s.requestApproval() // this also reads the end of the WAL, which catchingUp needs
	}

	s.feedback.unsent = s.approval.watermark.Load().LSN > s.lastConfirmed()
	return s.setDeadline() // interrupt has overwritten the deadline
}

// failure returns the error of a failed produce or of the settle goroutine. In the latter case it
// first sends a last status update.
func (s *session) failure() error {
	if err := s.window.Failure(); err != nil {
		return err
	}
	if f := s.signals.sqlFailure.Load(); f != nil {
		return errors.Join(*f, s.sendStatus(false))
	}
	return nil
}

// hasRoom reports whether the window can take another row. If not, the stream is not read, which
// applies back-pressure to the server.
func (s *session) hasRoom() bool {
	rows, _ := s.tracker.Available()
	return rows > 0 && deadLetterCopies*s.deps.DeadLetters.Buffer.Bytes()+s.window.CopiedBytes() < s.deps.Publisher.FreeBytes()
}

// waitFor blocks until ready may have become true, wake fires, an interrupt arrives or a timer
// expires. It sends a status update if one is due. Callers must recheck their condition.
func (s *session) waitFor(ready func() bool, wake <-chan struct{}) error {
	s.flush()
	s.signals.room.Arm()
	if ready() || s.signals.interrupted.Load() {
		return nil
	}

	due := time.Until(s.statusDue())
	timer := time.NewTimer(min(due, closeCheckInterval))
	defer timer.Stop()

	select {
	case <-s.signals.room.C:
	case <-s.signals.wake:
	case <-wake:
	case <-timer.C:
		if due <= closeCheckInterval {
			return s.tick()
		}
	}

	return nil
}

// waitConnected is waitFor for callers that will produce more rows. It fails if the server has
// closed the connection, because another relay may have published the buffered rows by now.
func (s *session) waitConnected(ready func() bool, wake <-chan struct{}) error {
	err := s.waitFor(ready, wake)
	s.feedback.lastReceived = time.Now() // time spent not reading does not count as server silence
	if err == nil && s.wire.Ended() {
		return errConnectionClosed
	}
	return err
}

// wait implements delivery.Window.Wait, which blocks in the middle of producing a row.
func (s *session) wait(ready func() bool, wake <-chan struct{}) error {
	if err := s.waitConnected(ready, wake); err != nil {
		return err
	}

	if s.signals.interrupted.Load() {
		if err := s.handleInterrupt(); err != nil {
			return err
		}
	}

	if !s.shutdown.since.IsZero() && !s.catchingUp() {
		return s.shutDown() // abandon the event: its topic may never become available
	}

	return nil
}

// flush sends the produced events to Kafka before the goroutine blocks.
func (s *session) flush() { s.window.Flush(s.wire.Behind()) }

// handle processes one protocol message.
func (s *session) handle(typ byte, msg []byte) error {
	switch typ {
	case walsender.CopyData:
		if len(msg) == 0 {
			return errors.New("replication protocol error: empty CopyData")
		}

		switch msg[0] {
		case walsender.XLogData:
			data, err := s.wire.Data(msg)
			if err != nil {
				return err
			}
			if s.wire.Fills() != s.backlog.fills { // once for each read, which spares most messages the clock
				s.observeBacklog()
			}

			kind, err := s.decoder.Decode(data)
			return s.handleDecoded(kind, err)
		case walsender.PrimaryKeepalive:
			s.feedback.lastReceived = time.Now()
			return s.keepalive(msg)
		}
		return fmt.Errorf("replication protocol error: CopyData of unknown type %q", msg[0])
	case walsender.ErrorResponse:
		return s.streamError(walsender.ServerError(msg))
	case walsender.NoticeResponse:
		if n, err := walsender.ServerNotice(msg); err == nil {
			s.notice(n)
		}
		return nil
	case walsender.ParameterStatus:
		return nil
	case walsender.CopyDone, walsender.CommandComplete:
		return errors.New("the server has ended the stream")
	}
	return fmt.Errorf("replication protocol error: unexpected message %q", typ)
}

func (s *session) observeBacklog() {
	now := s.source.lifecycle.Clock().Now()
	s.backlog.fills = s.wire.Fills()
	s.backlog.observe(now, s.wire.Unread(now))
}

// readLarge decodes a message that is too large to buffer while reading it. The decoder keeps only
// the values that identify the row, so memory stays bounded.
func (s *session) readLarge(typ byte, n int) error {
	r := s.wire.Large(s.onReadTimeout)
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

	kind, err := s.decoder.DecodeLarge(r, n-len(header))
	return s.handleDecoded(kind, err)
}

// onReadTimeout runs if the read deadline expires inside a message. It must handle a pending
// interrupt, or the deadline would stay in the past and every read would time out.
func (s *session) onReadTimeout() error {
	if s.signals.interrupted.Load() {
		return s.handleInterrupt()
	}
	return s.tick()
}

// handleDecoded acts on the pgoutput message that was just decoded.
func (s *session) handleDecoded(kind decoder.Kind, err error) error {
	var row *decoder.RowError
	if err != nil && !errors.As(err, &row) {
		return fmt.Errorf("stream: %w", err)
	}

	switch kind {
	case decoder.KindBegin:
		s.txn.begin = s.decoder.Begin()
		if s.reachedStop(s.txn.begin.FinalLSN) {
			return delivery.ErrCutover
		}

		s.wire.Committed(s.txn.begin.CommitTime)
		s.txn.position.LSN = s.txn.begin.FinalLSN
		s.txn.position.Ordinal = 0
		s.txn.described = 0
		s.txn.movesRows = false
		s.txn.copied = s.overlap.Covers(&s.txn.begin)
		s.resume.reached(s.txn.begin.FinalLSN)
		return s.tracker.Open(s.txn.begin.XID, s.txn.begin.FinalLSN)
	case decoder.KindInsert:
		return s.insert(s.decoder.Event(), row)
	case decoder.KindMessage:
		return s.message(row)
	case decoder.KindCommit:
		return s.commit(s.decoder.Commit().EndLSN)
	case decoder.KindRelation:
		s.txn.described = s.decoder.Described()
		if s.decoder.Renamed() { // if it has its name back, the next session publishes these rows
			return errTableRenamed
		}
		if s.live() && s.decoder.MapsNewColumn() {
			return delivery.ErrColumnsChanged // it can change the topics and keys that dead letters block
		}
		if s.live() && s.decoder.HasNewColumns() {
			s.signals.newColumns.Store(true)
		}
	case decoder.KindTruncate:
		if s.decoder.Truncated() {
			s.log.Warn("the outbox table was truncated: rows already in the stream are still published", "table", s.outbox.Table.String())
		}
	}

	return nil
}

func (s *session) commit(end pglogrepl.LSN) error {
	s.feedback.received = max(s.feedback.received, end)
	return s.tracker.Close(end)
}
