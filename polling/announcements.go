package polling

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"walrelay/checkpoint"
	"walrelay/decoder"
)

// insertLimit bounds each of the two sets of Inserts.
const insertLimit = 2048

// unknownID stands for the latest insert whose row id is not recorded.
const unknownID = ""

// Inserts compares the inserts that a pool's slot announces with the rows that polls read. Either can come
// first. An insert that no poll has read is not visible yet, or its row has been deleted.
//
// The comparison only affects reports and the time of the next poll. If it lacks information, it reports nothing.
type Inserts struct {
	mu        sync.Mutex
	column    string // the row id; empty unless a session polls
	pending   []decoder.Condition
	announced map[string]announcement // by row id: not polled yet
	polled    map[string]bool         // not announced yet
	overflow  bool                    // polled was discarded for its size, and no pending row was announced since
	polls     uint64

	// Rows of the transactions that are visible in since may have been polled without a record. It
	// is nil until the next Resolve if that applies to later transactions too.
	since *checkpoint.Snapshot
}

type announcement struct {
	xid     uint32
	poll    uint64 // the number of polls that had begun when it was announced
	visible bool   // Resolve has found the row, so the next poll reads it unless it is not pending
}

// Start begins the comparison for a session, given its row id column and the conditions of a pending row.
func (in *Inserts) Start(column string, pending []decoder.Condition) {
	in.mu.Lock()
	defer in.mu.Unlock()

	in.column = column
	in.pending = pending
	in.polled = nil
	in.since = nil
}

// Stop ends the comparison with its session.
func (in *Inserts) Stop() {
	in.Start("", nil)
	in.mu.Lock()
	defer in.mu.Unlock()

	maps.DeleteFunc(in.announced, func(id string, _ announcement) bool { return id != unknownID })
}

// Forget discards the polled rows, because the slot will not announce all of them.
func (in *Inserts) Forget() {
	in.mu.Lock()
	defer in.mu.Unlock()

	in.polled = nil
	in.since = nil
}

// InsertedRow returns the text of an inserted row's column, which is nil for NULL.
type InsertedRow func(column string) (value []byte, known bool)

// fails reports whether the row is known not to meet a condition.
func (r InsertedRow) fails(c decoder.Condition) bool {
	value, known := r(c.Column)
	return known && !slices.ContainsFunc(c.Values, func(v []byte) bool { return (v == nil) == (value == nil) && bytes.Equal(v, value) })
}

// Announce records an insert, and reports whether a poll must follow.
func (in *Inserts) Announce(xid uint32, inserted InsertedRow) (wake bool) {
	in.mu.Lock()
	defer in.mu.Unlock()

	id := unknownID
	if value, _ := inserted(in.column); !slices.ContainsFunc(in.pending, inserted.fails) { // otherwise it is no event
		id = string(value)
	}

	in.overflow = in.overflow && id == unknownID
	if in.polled[id] {
		delete(in.polled, id)
		return false
	}
	if len(in.announced) >= insertLimit {
		id = unknownID
	}
	if in.announced == nil {
		in.announced = make(map[string]announcement)
	}

	in.announced[id] = announcement{xid: xid, poll: in.polls}
	return in.column != ""
}

// beginPoll must precede each query.
func (in *Inserts) beginPoll() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.polls++
}

// notePolled records a row that a poll has read.
func (in *Inserts) notePolled(id string) {
	in.mu.Lock()
	defer in.mu.Unlock()

	_, announced := in.announced[id]
	switch {
	case announced:
		delete(in.announced, id)
	case in.since == nil || id == unknownID:
	case len(in.polled) >= insertLimit:
		in.polled = nil
		in.since = nil
		in.overflow = true
	case in.polled == nil:
		in.polled = map[string]bool{id: true}
	default:
		in.polled[id] = true
	}
}

// Unannounced reports whether polls have read rows that the slot has not announced, because it is
// late or because they did not become pending by an insert.
func (in *Inserts) Unannounced() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.polled) > 0 || in.overflow
}

// unmatched returns the ids that were announced before the last poll and not read by it, and whether
// Resolve is due. Call it only if that poll has left no pending row.
func (in *Inserts) unmatched() (ids []string, due bool) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if len(in.announced) == 0 {
		in.announced = nil // a map keeps the memory of its largest size
	}

	for id, i := range in.announced {
		due = due || i.poll < in.polls
		if i.poll < in.polls && id != unknownID {
			ids = append(ids, id)
		}
	}

	return ids, due || in.since == nil
}

// Resolve classifies the unmatched inserts. absent has those of their ids that a statement with the
// snapshot now did not find. It returns the ids of the lost rows, and whether to poll again soon.
func (in *Inserts) Resolve(now checkpoint.Snapshot, absent map[string]bool) (lost []string, again bool) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if in.since == nil {
		in.since = &now
	}

	for id, i := range in.announced {
		switch {
		case i.poll == in.polls: // announced since the poll began, so another is due anyway
		case !now.Sees(i.xid):
			again = true
		case absent[id]:
			delete(in.announced, id)
			if !in.since.Sees(i.xid) {
				lost = append(lost, id)
			}
		case i.visible:
			delete(in.announced, id)
		default:
			i.visible = true
			again = true
			in.announced[id] = i
		}
	}

	return lost, again
}
