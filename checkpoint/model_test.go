package checkpoint

import (
	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// model is a reference implementation of Tracker. It keeps everything and computes each result from
// scratch.
type model struct {
	settles bool
	start   pglogrepl.LSN
	events  []modelEvent // transactions and idle positions, in order
	rows    []*modelRow  // indexed by token - 1
}

type modelEvent struct {
	xid    uint32
	final  pglogrepl.LSN
	end    pglogrepl.LSN // 0 while open
	idle   bool
	insert []*modelRow // one per Insert message; nil if skipped
}

type modelRow struct {
	token     uint64
	row       Row
	size      int
	resolved  bool
	settled   bool
	recovered bool // published by the previous session
}

func (m *model) done(r *modelRow) bool {
	return r == nil || r.resolved && (r.settled || !m.settles)
}

func (e *modelEvent) rows() (rows []*modelRow) {
	for _, r := range e.insert {
		if r != nil {
			rows = append(rows, r)
		}
	}
	return rows
}

// prefix returns the number of leading inserts of the transaction that are settled.
func (m *model) prefix(e *modelEvent) int {
	for i, r := range e.insert {
		if !m.done(r) {
			return i
		}
	}
	return len(e.insert)
}

func (m *model) txnSettled(e *modelEvent) bool { return e.end != 0 && m.prefix(e) == len(e.insert) }

func (m *model) watermark() pglogrepl.LSN {
	lsn := m.start
	for i := range m.events {
		if !m.txnSettled(&m.events[i]) {
			break
		}
		lsn = max(lsn, m.events[i].end)
	}
	return lsn
}

// position returns the position of the first unsettled insert. The tracker's position may differ
// from it by skipped inserts.
func (m *model) position() outbox.Position {
	for i := range m.events {
		e := &m.events[i]
		if m.txnSettled(e) {
			continue
		}
		return outbox.Position{LSN: e.final, Ordinal: uint32(m.prefix(e))}
	}
	return outbox.Position{LSN: m.watermark()}
}

// publishedFrom returns the expected result of Tracker.PublishedRows: all rows up to the first
// unacknowledged one, then only those that the previous session published.
func (m *model) publishedFrom(from outbox.Position) (rows []Row) {
	missing := false
	for i := range m.events {
		e := &m.events[i]
		for ordinal, r := range e.insert {
			if r == nil || (outbox.Position{LSN: e.final, Ordinal: uint32(ordinal)}).Before(from) {
				continue
			}
			missing = missing || !r.resolved
			if !missing || r.recovered {
				rows = append(rows, r.row)
			}
		}
	}
	return rows
}

func (m *model) pending() (pending []Pending) {
	if !m.settles {
		return nil
	}

	for i := range m.events {
		for _, r := range m.events[i].rows() {
			if !r.resolved {
				return pending
			}
			if !r.settled {
				pending = append(pending, Pending{Token: r.token, Row: r.row, XID: m.events[i].xid})
			}
		}
	}
	return pending
}

// unsettled returns the number of ring cells in use from the oldest unsettled row on.
func (m *model) unsettled() (used int) {
	for _, r := range m.rows {
		if used > 0 || !m.done(r) {
			used++
		}
	}
	return used
}

func (m *model) count(f func(*modelRow) bool) (n int) {
	for _, r := range m.rows {
		if f(r) {
			n++
		}
	}
	return n
}

func (m *model) open() *modelEvent {
	if n := len(m.events); n > 0 && m.events[n-1].end == 0 {
		return &m.events[n-1]
	}
	return nil
}

func (m *model) lastEnd() (end pglogrepl.LSN) {
	for _, e := range m.events {
		end = max(end, e.end)
	}
	return end
}
