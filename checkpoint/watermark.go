package checkpoint

import "github.com/jackc/pglogrepl"

// Watermark captures Confirmable for a standby status update that is sent later.
type Watermark struct {
	LSN   pglogrepl.LSN
	token uint64 // first row after LSN
}

// SameRows reports whether no outbox row lies between the two watermarks.
func (w Watermark) SameRows(other Watermark) bool { return w.token == other.token }

// Watermark returns the current watermark.
func (t *Tracker) Watermark() Watermark {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	return Watermark{t.mu.confirmable, t.mu.txnSettled}
}

// Confirm records that a standby status update reports w. It assumes that the
// server has received the previous update.
func (t *Tracker) Confirm(w Watermark) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.mu.confirmed = t.mu.reported
	t.mu.reported = w.token
}
