package pgfake

import (
	"cmp"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

type lsn = pglogrepl.LSN

// After is what the relay does to a published row (RELAY_AFTER_PUBLISH).
type After uint8

const (
	Mark   After = iota // set published_at
	Delete              // remove the row
	Keep                // leave it unchanged
)

// Settled is the result of a settle statement, which marks or deletes published rows. It partitions
// the input indexes by outcome under one snapshot.
type Settled struct {
	Touched   []int // marked or deleted now
	Marked    []int // in the table and marked already, unless the statement deletes those too
	Locked    []int // locked by another transaction
	Absent    []int // not in the table as this snapshot sees it, or another event under that id
	Available []int // could have been touched, but the statement asked for all rows or none
	Snapshot  Snapshot
}

// Settle marks or deletes the rows with the given row and event ids, under one snapshot and with
// FOR UPDATE SKIP LOCKED. The change takes effect at commit. If the table is locked, Settle waits
// up to lock_timeout or statement_timeout.
func (c *Call) Settle(ids []int64, events []outbox.EventID, after After) (Settled, error) {
	return c.settle(ids, events, after, 0)
}

// settleRange handles the statement that marks or deletes a range of ids, either all rows of its batch or none.
func settleRange(c *Call) ([][]any, error) {
	var low, required int64
	var members []byte
	var uuids [][16]byte
	if err := errors.Join(c.Scan(0, &low), c.Scan(2, &members), c.Scan(3, &uuids), c.Scan(4, &required)); err != nil {
		return nil, err
	}

	var ids []int64
	var events []outbox.EventID
	for n, event := range uuids {
		if members[n/8]&(1<<(n%8)) != 0 {
			ids = append(ids, low+int64(n))
			events = append(events, event)
		}
	}

	out, err := c.settle(ids, events, c.after(), int(required))
	return [][]any{{len(out.Touched) > 0}}, err
}

// settleLookup is settleRange for keys that form no range.
func settleLookup(c *Call) ([][]any, error) {
	ids, events, err := c.keyArrays()
	if err != nil {
		return nil, err
	}

	out, err := c.settle(ids, events, c.after(), len(ids))
	return [][]any{{len(out.Touched) > 0}}, err
}

// keyArrays returns the keys in the first two parameters of a settle statement.
func (c *Call) keyArrays() (ids []int64, events []outbox.EventID, err error) {
	var uuids [][16]byte
	if err := errors.Join(c.Scan(0, &ids), c.Scan(1, &uuids)); err != nil {
		return nil, nil, err
	}

	for _, u := range uuids {
		events = append(events, u)
	}
	return ids, events, nil
}

// after returns what a settle statement does to its rows.
func (c *Call) after() After {
	if containsSQL(c.SQL, "delete from") {
		return Delete
	}
	return Mark
}

// requiredRows returns n if the statement's boolean parameter param asks to change all n rows or
// none, and 0 otherwise.
func (c *Call) requiredRows(param, n int) (int, error) {
	var allOrNone bool
	if param >= c.NArgs() {
		return 0, nil
	}
	if err := c.Scan(param, &allOrNone); err != nil {
		return 0, err
	}
	if !allOrNone {
		return 0, nil
	}
	return n, nil
}

// reportsMarked reports whether a DELETE statement leaves marked rows in the table.
func (c *Call) reportsMarked() bool { return containsSQL(c.SQL, "is not true as marked") }

// settle is like Settle, but changes nothing if fewer than required rows can be changed.
func (c *Call) settle(ids []int64, events []outbox.EventID, after After, required int) (Settled, error) {
	s := c.Conn.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := c.Conn.waitLocked(func() bool { return !s.table.locked }); err != nil {
		return Settled{}, err
	}

	out := Settled{Snapshot: s.snapshotLocked()}
	var touched []*row
	for i, id := range ids {
		r, ok := s.table.rows[id]
		switch {
		case !ok || !r.txn.shown || r.EventID != events[i]:
			out.Absent = append(out.Absent, i)
		case after == Keep, !r.marked.IsZero() && (after != Delete || c.reportsMarked()):
			out.Marked = append(out.Marked, i)
		case r.lockedBy == c.Conn: // this transaction has already changed the row
			out.Touched = append(out.Touched, i)
		case r.lockedBy != nil:
			out.Locked = append(out.Locked, i)
		default:
			out.Touched = append(out.Touched, i)
			r.lockedBy = c.Conn
			touched = append(touched, r)
		}
	}
	if len(out.Touched) < required {
		for _, r := range touched {
			r.lockedBy = nil
		}
		out.Available = out.Touched
		out.Touched = nil
		return out, nil
	}

	for _, r := range touched {
		s.checker.checkSettleLocked(c.Conn, r)
	}
	if len(touched) == 0 {
		return out, nil
	}

	at := time.Now()
	c.Conn.atEnd(func(commit bool) {
		for _, r := range touched {
			r.lockedBy = nil
		}
		if commit {
			s.settleLocked(touched, after, at, c.Conn.Setting("synchronous_commit") != "off")
		}
		s.cond.Broadcast()
	})
	return out, nil
}

// settleLocked commits the updates or deletes. Without flush, a crash can undo them.
func (s *Server) settleLocked(rows []*row, after After, at time.Time, flush bool) {
	end := s.writeOtherLocked(flush)
	for _, r := range rows {
		r.settled = end
		r.firstSettled = cmp.Or(r.firstSettled, end)
		r.settledAt = at
		if after == Delete {
			r.gone = deletedByRelay
			delete(s.table.rows, r.ID)
			continue
		}
		r.marked = at
	}

	if flush {
		return
	}

	s.wal.undo = append(s.wal.undo, undo{end, func() {
		s.table.waiting = nil
		for _, r := range rows {
			if r.firstSettled == r.settled {
				r.firstSettled = 0
			}
			r.settled = 0
			r.marked = time.Time{}
			if r.gone == deletedByRelay {
				r.gone = present
				s.table.rows[r.ID] = r
			}
		}
	}})
}
