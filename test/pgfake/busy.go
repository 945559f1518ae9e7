package pgfake

import "time"

// Busy describes a period in which other work in the database delays every walsender, including those that
// start meanwhile. SQL is not affected.
type Busy struct {
	For  time.Duration
	Pace time.Duration // between two rows or WAL records; 0 if it decodes nothing
	Rows int           // that are still sent on time, so that the delay can begin inside a transaction
}

// delay is the current Busy.
type delay struct {
	Busy
	until time.Time
}

// DelayWalsenders replaces any earlier delay.
func (s *Server) DelayWalsenders(b Busy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.delay = delay{b, time.Now().Add(b.For)}
	s.wakeStreamsLocked()
}

func (s *Server) busyLocked() bool { return s.delay.Rows == 0 && time.Now().Before(s.delay.until) }

// delayLocked returns how long the walsender remains unresponsive, or 0 if it may take a step. Like PostgreSQL
// in a large transaction, it attends to its client after half of wal_sender_timeout.
func (w *walsender) delayLocked(now time.Time) time.Duration {
	d := &w.s.delay
	if !w.s.busyLocked() {
		return 0
	}

	wait := d.until.Sub(now)
	if w.timeout > 0 {
		wait = min(wait, w.lastPing.at.Add(w.timeout/2).Sub(now))
	}
	if wait <= 0 {
		w.requested = false
		w.keepaliveLocked(false)
		return 1
	}
	if d.Pace == 0 || len(w.queue) == 0 && w.open == nil && !w.hasWALLocked() {
		return wait
	}
	if next := w.lastStep.Add(d.Pace); now.Before(next) {
		return min(wait, next.Sub(now))
	}
	w.lastStep = now
	return 0
}
