package replication

import (
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/postgres/slot"
	"walrelay/postgres/walsender"
)

// awaitInFlight keeps the advisory lock until Kafka has answered for every produced event.
// Otherwise those events could arrive after newer ones from the next leader. It returns early if
// either connection fails.
func (s *shutdown) awaitInFlight() {
	drained := func() bool {
		s.window.DiscardQueued() // events queued for unavailable topics were never sent
		return s.window.Drained()
	}
	for !drained() && !s.control.failed() && !s.link.wire.Ended() {
		s.control.interrupted.Store(false)
		if s.link.waitFor(drained, s.env.deps.Publisher.Wake()) != nil {
			return
		}
	}
}

// drain waits until all produced events are acknowledged and settled, confirms them and closes the
// stream. A limit of 0 waits until the session is aborted. After a failure or timeout it still
// confirms the progress made so far.
func (s *shutdown) drain(limit time.Duration) error {
	var deadline time.Time
	if limit > 0 {
		deadline = time.Now().Add(limit)
	}

	var err error
	for s.discardQueued(); err == nil && !s.drained(); s.discardQueued() {
		s.control.interrupted.Store(false)
		if failure := s.failure(); failure != nil && !s.haltsAtRejection() {
			err = failure
			break
		}

		if !deadline.IsZero() && time.Now().After(deadline) && !s.control.stopping() { // during shutdown, RELAY_SHUTDOWN_TIMEOUT applies instead
			if s.env.defersSettling() && s.window.Drained() {
				break
			}
			err = fmt.Errorf("%d events were not acknowledged and %d rows not marked or deleted within %v", s.window.Outstanding(), s.tracker.Unsettled(), limit)
			break
		}

		if err := s.link.waitFor(s.drained, s.env.deps.Publisher.Wake()); err != nil {
			return err
		}
	}

	if s.control.stopping() && s.beforeStop != nil {
		s.beforeStop(s.control.abortCtx)
	}
	if s.idleUntil != 0 {
		s.approval.idle(s.idleUntil)
	}

	if s.awaitApproval(time.Now().Add(finalTimeout)) && err == nil && s.control.stopping() {
		if n := s.tracker.Unsettled(); n > 0 && s.env.defersSettling() {
			s.env.log.Info("stopping before all published rows are marked or deleted: the next relay completes that", "rows", n)
		} else {
			s.confirmOwnWrites()
		}
	}

	return errors.Join(err, s.closeStream())
}

// discardQueued withdraws events that are queued for unavailable topics. The next session resends them.
func (s *shutdown) discardQueued() {
	if n := s.window.DiscardQueued(); n > 0 {
		s.env.log.Info("stopping without publishing events for unavailable topics", "events", n)
	}
}

// drained reports whether nothing is in flight, and all acknowledged rows are either settled or may
// be left to the next relay.
func (s *shutdown) drained() bool {
	if !s.window.Drained() {
		return false
	}
	leaves := s.env.defersSettling() && s.control.stopping() && s.hasBegun() && time.Since(s.since) > s.settleTimeout
	return leaves || len(s.tracker.Pending(nil, 1)) == 0
}

// closeStream sends the final status update and waits for the server to end the COPY.
func (s *shutdown) closeStream() error {
	if err := s.link.sendStatus(false); err != nil {
		return fmt.Errorf("send the last status: %w", err)
	}

	if s.control.restart.Load() == errToProtocol1 && !s.control.stopping() {
		return nil // the server would first send the rest of its block, and the next session knows the position anyway
	}
	return s.link.endCopy(2 * time.Second)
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
func (s *shutdown) catchingUp() bool {
	if !s.control.stopping() || time.Since(s.since) > min(finalTimeout, s.settleTimeout/2) {
		return false
	}

	if s.target == 0 {
		if s.approval.pending() {
			return true
		}
		s.target = pglogrepl.LSN(s.approval.walEnd.Load())
	}

	lag := slot.Lag(s.target, max(s.link.received, s.env.origin.confirmed))
	silent := min(time.Since(s.since), time.Since(s.link.lastReceived)) > busySilence
	return lag <= catchUpBytes && (lag > 0 && !silent || len(s.env.deps.Publisher.Waiting()) > 0)
}

// awaitApproval waits until the settle goroutine has stored the latest settled LSN, so that it may
// be confirmed. It reports whether that happened before the deadline.
func (s *shutdown) awaitApproval(deadline time.Time) bool {
	served := func() bool { return !s.approval.pending() }
	for s.approval.request(); !served(); {
		s.control.interrupted.Store(false)
		if s.control.failed() || time.Now().After(deadline) || s.link.waitFor(served, nil) != nil {
			return false
		}
	}
	return true
}

// confirmOwnWrites advances the slot past the WAL of the relay's own last updates, as pg_upgrade
// requires. It gives up silently, for example if a new row arrives: the next relay continues from
// there.
func (s *shutdown) confirmOwnWrites() {
	if !s.approval.trusted.Load() || s.tracker.InTransaction() || s.tracker.InFlight() > 0 {
		return
	}

	deadline := time.Now().Add(finalTimeout)
	for range finalRounds {
		end := pglogrepl.LSN(s.approval.walEnd.Load())
		if s.approval.lsn() >= end {
			return
		}
		if reached := s.idleTo(end, deadline); !s.awaitApproval(deadline) || !reached {
			return
		}
	}
}

// idleTo reads keepalives until lsn can be confirmed. It returns false if a row arrives, the
// walsender is busy or the deadline passes first.
func (s *shutdown) idleTo(lsn pglogrepl.LSN, deadline time.Time) bool {
	for began := time.Now(); s.tracker.Confirmable() < lsn; {
		at := s.tracker.Confirmable()
		if time.Since(began) > busyTimeout && (at < s.target || slot.Lag(lsn, at) > catchUpBytes) {
			return false
		}
		if time.Now().After(deadline) {
			return false
		}

		switch msg, ok := s.link.poll(finalPause); {
		case !ok:
			return false
		case msg == nil, s.txns.passEmpty(msg): // PostgreSQL 14 sends empty transactions
		case msg[0] != walsender.PrimaryKeepalive:
			return false
		default:
			end, _, err := walsender.ParseKeepalive(msg)
			if err != nil {
				return false
			}
			s.tracker.Idle(end)
		}
	}
	return true
}
