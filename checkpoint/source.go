package checkpoint

import (
	"fmt"

	"github.com/jackc/pglogrepl"
)

// Only the goroutine that reads rows from PostgreSQL (the source) may call the methods in this
// file.

// Open handles a Begin message. Rows added or skipped until Close belong to this transaction. An
// error indicates a protocol violation.
func (t *Tracker) Open(xid uint32, final pglogrepl.LSN) error {
	if t.source.open {
		return fmt.Errorf("begin of transaction %d at %s inside a transaction", xid, final)
	}

	t.source.open = true
	t.source.first = t.source.next
	t.source.xid = xid
	t.source.final = final
	t.source.ordinal = 0
	return nil
}

// InTransaction reports whether a transaction is open. Callers check it before Add, because an
// insert outside a transaction is a protocol violation.
func (t *Tracker) InTransaction() bool { return t.source.open }

// Ordinal returns the zero-based index of the next Insert message in the open transaction.
func (t *Tracker) Ordinal() uint32 { return t.source.ordinal }

// Available returns a lower bound on the number of rows that can be added, which is 0 only if none
// can, and the bytes in flight. Check it before adding a row.
func (t *Tracker) Available() (rows int, bytes int64) {
	_, bytes = t.loadInFlight()
	rows = t.free()
	if t.textSize.Load() < t.textLimit() {
		return rows, bytes
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	t.makeRoomLocked()
	if t.textSize.Load() >= t.textLimit() {
		return 0, bytes
	}

	return rows, bytes
}

// Capacity returns the number of ring cells.
func (t *Tracker) Capacity() int { return t.ring.rows }

func (t *Tracker) free() int {
	allowed := t.ring.rows
	if t.window > 0 {
		allowed = max(0, t.window-int(t.source.next-t.persisted.Load()))
	}

	if free := t.ring.rows - int(t.source.next-t.head.Load()); free > 0 {
		return min(free, allowed)
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	t.makeRoomLocked()
	return min(t.ring.rows-int(t.source.next-t.mu.listed), allowed)
}

// Add registers a row that is being produced to Kafka. The returned token identifies it in Done and
// Settled and is never reused. Add panics outside a transaction or if the tracker is full.
func (t *Tracker) Add(row Row, size int) (token uint64) {
	t.inFlight.Add(oneRow | uint64(uint32(size)))
	return t.put(row, uint32(size), stateInFlight)
}

// AddResolved registers a row that an earlier session published. It needs no acknowledgement, but
// is settled again in case that session did not settle it.
func (t *Tracker) AddResolved(row Row) (token uint64) {
	token = t.put(row, 0, stateResolved)
	t.Wake()
	return token
}

// AddUnlisted is like AddResolved, for a row that needs no publishing but may not be on Kafka, such as one that already has
// a dead letter. A failover can undo the reason, so the row is left out of the published list and of checkpoint records.
func (t *Tracker) AddUnlisted(row Row) (token uint64) {
	t.source.flags = unlisted
	token = t.AddResolved(row)
	t.source.flags = 0
	return token
}

// AddDeadLetter registers a row that cannot be published. It needs no acknowledgement from Kafka:
// call Settled once its dead letter is written.
func (t *Tracker) AddDeadLetter(row Row) (token uint64) {
	t.deadLetters.Add(1)
	token = t.put(row, 0, stateDeadLetter)
	t.Wake()
	return token
}

// MarkDeadLetter turns an added row that could not be produced into a dead letter.
func (t *Tracker) MarkDeadLetter(token uint64) {
	s := t.cell(token)
	t.deadLetters.Add(1)
	size := uint64(s.size.Load())

	if !s.state.CompareAndSwap(pack(token, stateInFlight), pack(token, stateDeadLetter)) {
		panic("checkpoint: MarkDeadLetter of a row that is not in flight")
	}

	t.inFlight.Add(-(oneRow | size))
	t.Wake()
}

// Withdraw cancels an added row that was never produced. The row stays pending in the table.
func (t *Tracker) Withdraw(token uint64) {
	s := t.cell(token)
	size := uint64(s.size.Load())
	if s.state.CompareAndSwap(pack(token, stateInFlight), pack(token, stateUnpublished)) {
		t.inFlight.Add(-(oneRow | size))
		t.settled.Add(1)
	}
}

// InFlightTokens returns the tokens of all unacknowledged rows.
func (t *Tracker) InFlightTokens() (tokens []uint64) {
	for token := t.head.Load(); token < t.source.next; token++ {
		if t.cell(token).state.Load()&stateMask == stateInFlight {
			tokens = append(tokens, token)
		}
	}
	return tokens
}

// IsInFlight reports whether the row is neither acknowledged, dead-lettered nor withdrawn.
func (t *Tracker) IsInFlight(token uint64) bool {
	return t.cell(token).state.Load() == pack(token, stateInFlight)
}

// Row returns the row of a token that is still in the ring.
func (t *Tracker) Row(token uint64) Row { return t.cell(token).row }

// put appends a row without locking. It fills the cell before it advances tail, which makes the
// cell visible to other goroutines.
func (t *Tracker) put(row Row, size uint32, state uint64) uint64 {
	if !t.source.open {
		panic("checkpoint: a row outside a transaction")
	}
	if t.free() == 0 {
		panic("checkpoint: row added to a full tracker")
	}

	token := t.source.next
	s := t.ring.next(token)
	s.row = row
	s.ordinal = t.source.ordinal
	s.xid = t.source.xid
	s.final = t.source.final
	s.size.Store(size)
	s.key = t.source.key
	s.flags = t.source.flags | cellFlags(t.source.day)<<flagBits
	if state == stateResolved {
		s.flags |= recovered
	}

	if row.Text != "" {
		t.textSize.Add(row.encodedTextSize())
	}

	s.state.Store(pack(token, state))
	t.source.next++
	t.source.ordinal++
	t.tail.Store(t.source.next)
	return token
}

// Skip counts n inserts that need neither publishing nor settling, such as rows of other tables or
// rows that are already marked. They advance the ordinal but use no cell.
//
// Ordinals have 32 bits, as in the position that consumers see. If they wrap in a huge transaction,
// SettledPosition is too early, which can cause duplicates but no loss.
func (t *Tracker) Skip(n int) {
	if !t.source.open {
		panic("checkpoint: a skipped row outside a transaction")
	}
	t.source.ordinal += uint32(n)
}

// Close handles a Commit message. end is the LSN after the commit record and must not decrease. An
// error indicates a protocol violation.
//
// A transaction without outbox rows is merged into its predecessor. PostgreSQL 14 sends all empty
// transactions, which would otherwise accumulate while an acknowledgement is outstanding.
func (t *Tracker) Close(end pglogrepl.LSN) error {
	if !t.source.open {
		return fmt.Errorf("commit that ends at %s outside a transaction", end)
	}
	if end < t.source.lastEnd {
		return fmt.Errorf("commit that ends at %s after one that ended at %s", end, t.source.lastEnd)
	}
	t.source.open = false
	t.source.lastEnd = end
	empty := t.source.next == t.source.first

	t.mu.Lock()
	defer t.mu.Unlock()

	q := &t.mu.txns
	switch {
	case empty && q.len() > 0:
		q.tail().upTo = end
		return nil
	case q.full():
		t.advanceLocked()
		if q.full() {
			q.grow()
		}
	}

	q.push(transaction{upTo: end, last: t.source.next})
	if empty {
		t.advanceLocked()
	}

	return nil
}

// Idle handles a keepalive message, which means that the server has nothing to send up to end. It
// advances Confirmable to end only if no transaction is open or unsettled.
func (t *Tracker) Idle(end pglogrepl.LSN) {
	if t.source.open || end < t.source.lastEnd {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	if t.mu.txns.len() > 0 || end <= t.mu.confirmable {
		return
	}

	t.source.lastEnd = end
	t.mu.confirmable = end
}
