package checkpoint

import "walrelay/outbox"

// The published list is what a session passes to its successor to avoid duplicates: a stream
// position before which every row is settled, and the rows after it that are in Kafka.
//
// The settling goroutine periodically stores the position in the database (see state.Progress). A
// row leaves the list only after two stored positions have passed it, because a promoted standby
// may lack the latest one.

// SettledPosition returns a position before which every row is settled, and the token of the next
// row. The position immediately follows the last settled row, so a server that has that row has
// everything before the position.
func (t *Tracker) SettledPosition() (at outbox.Position, token uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	return t.positionLocked(t.mu.settled), t.mu.settled
}

// PublishedPosition is like SettledPosition for rows that are in Kafka or have a written dead letter, whether settled or not.
func (t *Tracker) PublishedPosition() (at outbox.Position, token uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	return t.positionLocked(t.mu.resolved), t.mu.resolved
}

// MarkPersisted records that the stored checkpoint covers all rows below token, so a crash will not
// duplicate them. The source may run at most Options.Window rows ahead of token.
func (t *Tracker) MarkPersisted(token uint64) {
	if token > t.persisted.Load() {
		t.persisted.Store(token)
		t.Wake()
	}
}

// ConfirmedToken returns the token of the first row after the LSN that was confirmed to the server.
// Without a state table, that LSN is the only durable progress.
func (t *Tracker) ConfirmedToken() (token uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.confirmed
}

func (t *Tracker) positionLocked(token uint64) outbox.Position {
	if token > t.mu.listed {
		last := t.cell(token - 1)
		if at := (outbox.Position{LSN: last.final, Ordinal: last.ordinal + 1}); t.mu.listStart.Before(at) { // false for a row that was not streamed
			return at
		}
	}
	return t.mu.listStart
}

// MarkProgressStored records that the position stored in the database covers all rows below token.
// Rows covered by the previously stored position leave the published list.
func (t *Tracker) MarkProgressStored(token uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.trimLocked(t.mu.stored)
	t.mu.stored = token
}

// MarkProgressReplicated records that the stored position is old enough to have reached the
// standbys. The rows that it covers leave the published list.
func (t *Tracker) MarkProgressReplicated() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.trimLocked(t.mu.stored)
}

// Unpersisted returns the number of settled rows after the position stored in the database. If
// Options.Window is set, it returns the number of published rows after the last MarkPersisted if
// that is larger.
func (t *Tracker) Unpersisted() int {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.advanceLocked()
	n := t.mu.settled - min(t.mu.stored, t.mu.settled)
	if t.window > 0 {
		n = max(n, t.mu.resolved-min(t.persisted.Load(), t.mu.resolved))
	}
	return int(n)
}

// trimLocked removes the rows below token from the published list.
func (t *Tracker) trimLocked(token uint64) {
	if token > t.mu.listed {
		t.mu.listStart = t.positionLocked(token)

		for at := t.mu.listed; at < token && t.textSize.Load() > 0; at++ {
			t.textSize.Add(-t.cell(at).row.encodedTextSize())
		}

		t.ring.release(t.mu.listed, token)
		t.mu.listed = token
		t.head.Store(token)
	}
}

// recordTextLimit bounds the encoded size, in bytes, of the text ids (Row.Text) of all tracked
// rows. In exactly-once they must fit into one Kafka record, together with the ids inherited from
// the previous session.
const recordTextLimit = 1 << 19

// textLimit returns the maximum encoded size of the text ids of all tracked rows. Options.Window is
// set only if no checkpoint record is written to Kafka, so the limit can then grow with the ring.
func (t *Tracker) textLimit() int64 {
	if t.window > 0 {
		return max(recordTextLimit, int64(t.ring.rows)*textBytes)
	}
	return recordTextLimit
}

// textBytes is the budget for one row's text ids, in bytes.
const textBytes = 32

// makeRoomLocked trims the published list to free ring cells and space for text keys.
func (t *Tracker) makeRoomLocked() {
	t.advanceLocked()
	t.trimLocked(t.mu.stored)

	full := func() bool {
		return int(t.source.next-t.mu.listed) == t.ring.rows || t.textSize.Load() >= t.textLimit()
	}
	if full() { // progress is not being stored: drop the rows before the slot's confirmed LSN
		t.trimLocked(t.mu.confirmed)
	}
	if full() && !t.strict { // the transaction is larger than the ring
		t.trimLocked(t.mu.settled)
	}
}

// PublishedRows returns the rows of a finished session that the next session need not produce
// again, and the position at which that list starts, which is not before at. Rows that this session
// published after an unacknowledged row are omitted: that row will be produced again, and they must
// follow it in case they share its key. A resuming stream lifts that rule with KeepAcknowledged.
func (t *Tracker) PublishedRows(at outbox.Position) (from outbox.Position, rows []Pending) {
	t.mu.Lock()
	defer t.mu.Unlock()

	missing := false
	for token, tail := t.mu.listed, t.tail.Load(); token < tail; token++ {
		s := t.cell(token)
		switch s.state.Load() & stateMask {
		case stateInFlight:
			missing = !t.keepAcknowledged.Load()
		case stateResolved, stateSettled:
			before := s.final > 0 && (outbox.Position{LSN: s.final, Ordinal: s.ordinal}).Before(at)
			if !before && !s.is(unlisted) && (!missing || s.is(recovered)) {
				rows = append(rows, t.pendingLocked(token))
			}
		}
	}

	from = t.mu.listStart
	if from.Before(at) {
		from = at
	}

	return from, rows
}

// KeepAcknowledged declares that no acknowledged row follows an unacknowledged row of its Kafka
// partition, so that PublishedRows omits none. Any goroutine may call it.
func (t *Tracker) KeepAcknowledged() { t.keepAcknowledged.Store(true) }

func (t *Tracker) pendingLocked(token uint64) Pending {
	s := t.cell(token)
	return Pending{Row: s.row, XID: s.xid, Key: s.key}
}

// FillRecord fills in the checkpoint record for a Kafka transaction that ends with token. In-flight
// rows up to token count as published, because they commit with the record.
func (t *Tracker) FillRecord(token uint64, to *Record) {
	t.mu.Lock()
	defer t.mu.Unlock()

	to.SetPosition(t.mu.listStart)
	for at, tail := t.mu.listed, t.tail.Load(); at < tail; at++ {
		switch t.cell(at).state.Load() & stateMask {
		case stateInFlight:
			if at > token {
				continue
			}
			fallthrough
		case stateResolved, stateSettled:
			if t.cell(at).is(unlisted) {
				continue
			}
			to.Ahead = append(to.Ahead, t.pendingLocked(at))
		}
	}
}
