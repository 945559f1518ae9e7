package pgfake

import (
	"io"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
)

// step sends the next rows, record or keepalive, or returns how long to wait. It returns io.EOF
// after CopyDone.
func (w *walsender) step() (wait time.Duration, err error) {
	s := w.s
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	silent := now.Sub(w.lastReply)
	switch {
	case w.ended:
		return 0, errPeerGone
	case w.copyDone:
		w.c.send(&pgproto3.CopyDone{})
		return 0, io.EOF
	case w.timeout > 0 && silent >= w.timeout:
		return 0, errTimeout
	case w.timeout > 0 && silent >= w.timeout/2 && !w.pinged:
		w.keepaliveLocked(true)
		return 0, nil
	}

	if wait := w.delayLocked(now); wait > 0 {
		return wait, nil
	}

	switch {
	case w.requested && !s.busyLocked():
		w.requested = false
		w.keepaliveLocked(false)
		return 0, nil
	case len(w.queue) > 0:
		return 0, w.dequeueLocked()
	case w.open != nil:
		w.rowsLocked()
		return 0, nil
	case w.hasWALLocked():
		return 0, w.decodeLocked(&s.wal.entries[w.next])
	}
	return w.caughtUpLocked(now, silent)
}

func (w *walsender) hasWALLocked() bool {
	return w.next < len(w.s.wal.entries) && w.s.wal.entries[w.next].end <= w.s.wal.flush
}

// decodeLocked processes the next WAL entry. For a commit, it starts sending the transaction.
func (w *walsender) decodeLocked(e *entry) error {
	streamed := w.streaming && w.streamLocked(e)
	if !w.streaming && e.kind == entryAbort && e.txn.stray {
		w.queueAbort(&buffered{txn: e.txn}, e, e.txn.XID)
	}
	if !streamed && e.kind == entryCommit && w.sendsLocked(e.txn) {
		if err := w.s.streamError; err != nil {
			return w.failLocked(err)
		}
		w.open = e.txn
		w.row = 0
		w.c.out = e.txn.appendBegin(w.c.out)
		return nil
	}
	if e.kind == entryRunningXacts && w.slot.candidate.valid == 0 && e.end > w.slot.restart {
		w.slot.candidate.valid = e.end
		w.slot.candidate.restart = e.oldest
	}

	w.queued = *e
	w.next++
	if len(w.queue) == 0 {
		w.sent = e.end
	}
	return nil
}

func (w *walsender) failLocked(err *Error) error {
	w.failed = true
	w.c.send(err.response())
	return errFailed
}

// sendsLocked reports whether a transaction is streamed. Its commit record must start at or after
// the start LSN. Only PostgreSQL 14 sends empty transactions.
func (w *walsender) sendsLocked(t *Txn) bool {
	if t.Foreign || t.Final < w.start {
		return false
	}
	if w.s.cfg.Major < 15 || len(t.raw) > 0 {
		return true
	}

	for _, r := range t.rows {
		if w.slot.streams(r) {
			return true
		}
	}
	return false
}

// rowsLocked encodes the current transaction until it ends or the buffer is full. A busy walsender encodes one row.
func (w *walsender) rowsLocked() {
	t := w.open
	for sent := false; w.row < len(t.rows); w.row++ {
		r := t.rows[w.row]
		if !w.slot.streams(r) || r.Message && !w.messages {
			continue
		}
		if len(w.c.out) >= flushAt || sent && w.s.busyLocked() {
			return
		}

		sent = true
		w.s.delay.Rows = max(0, w.s.delay.Rows-1)
		w.c.recordReadLocked(r, true)
		if r.Message {
			w.c.out = r.appendMessage(w.c.out)
			continue
		}

		rel := w.s.relationOf(r)
		if w.relations[rel.oid] != rel.shape {
			w.relations[rel.oid] = rel.shape
			w.c.out = rel.append(w.c.out)
		}
		w.c.out = r.append(w.c.out, rel)
	}

	for _, raw := range t.raw {
		w.c.out = message(w.c.out, t.First, func(b []byte) []byte { return append(b, raw...) })
	}
	w.c.out = t.appendCommit(w.c.out)
	w.open = nil
	w.sent = t.End
	w.next++
	w.recordSentLocked(t.End)
}

// recordSentLocked notes a position that the client may confirm from now on.
func (w *walsender) recordSentLocked(at lsn) {
	w.highestSent = max(w.highestSent, at)
	w.s.checker.knowLocked(w, at)
}

func (w *walsender) keepaliveLocked(reply bool) {
	w.c.out = appendKeepalive(w.c.out, w.sent, reply)
	w.recordSentLocked(w.sent)
	w.lastPing.sent = w.sent
	w.lastPing.at = time.Now()
	w.pinged = w.pinged || reply
}

// caughtUpLocked runs once all flushed WAL is decoded. It sends a keepalive if one is due, or
// returns how long to wait.
func (w *walsender) caughtUpLocked(now time.Time, silent time.Duration) (time.Duration, error) {
	// Wake at half the timeout to request a reply, and at the timeout to disconnect.
	wait := time.Hour
	if w.timeout > 0 {
		due := w.timeout / 2
		if w.pinged {
			due = w.timeout
		}
		wait = max(due-silent, 1)
	}
	if w.s.phase == stopping {
		return w.drainLocked(now, wait)
	}
	if w.flush < w.sent && w.write < w.sent &&
		(w.lastPing.sent != w.sent || now.Sub(w.lastPing.at) >= quiet) {
		w.keepaliveLocked(false)
		return 0, nil
	}
	return wait, nil
}

// drainLocked models WalSndDone: it requests replies continuously until the client has confirmed
// everything.
func (w *walsender) drainLocked(now time.Time, wait time.Duration) (time.Duration, error) {
	confirmed := w.flush
	if confirmed == 0 {
		confirmed = w.write
	}
	if confirmed == w.sent {
		return 0, errShutdown
	}
	if w.pinged {
		return wait, nil
	}
	if pause := w.lastPing.at.Add(w.s.cfg.FloodPause).Sub(now); pause > 0 {
		return min(pause, wait), nil
	}
	w.keepaliveLocked(true)
	return 0, nil
}
