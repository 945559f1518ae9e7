package delivery

import (
	"sync/atomic"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/settle"
)

// lockExpiry is how long a LockedRow stays current without another attempt to settle it, which is normally due every second.
const lockExpiry = 30 * time.Second

// LockedRow is a published or dead-lettered row that a lock keeps the relay from settling. A stream frees its
// rows in order, so one is enough to stop all topics in the end.
type LockedRow struct {
	Row   checkpoint.Row
	Since time.Time

	triedAt   time.Time
	invisible bool // its commit is not visible yet, which makes later rows of its key look locked
}

// LockWatch follows the first row that could not be settled, also across sessions.
type LockWatch struct{ first atomic.Pointer[LockedRow] }

func (w *LockWatch) observe(row checkpoint.Row, outcome settle.Outcome) {
	first := w.first.Load()
	if outcome != settle.Locked && outcome != settle.Invisible {
		if first != nil && first.Row == row {
			w.first.Store(nil)
		}
		return
	}

	now := time.Now()
	since := now
	if first != nil && now.Sub(first.triedAt) < lockExpiry {
		if first.Row != row {
			return
		}
		since = first.Since
	}
	w.first.Store(&LockedRow{Row: row, Since: since, triedAt: now, invisible: outcome == settle.Invisible})
}

// Current returns the locked row, or nil. Any goroutine may call it.
func (w *LockWatch) Current() *LockedRow {
	first := w.first.Load()
	if first == nil || first.invisible || time.Since(first.triedAt) >= lockExpiry {
		return nil
	}
	return first
}
