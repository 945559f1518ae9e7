package pgfake

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/jackc/pgx/v5/pgtype"
)

// With protocol 2, a walsender whose buffered changes reach Config.WorkMem sends those of its largest
// transaction as a block. Before the slot's confirmed LSN it spills them instead.

// spillBatch is how many changes PostgreSQL reads from a spill file at once. If a block has more spilled
// changes of one subtransaction, it does not record that it has sent them, and sends no Stream Abort.
const spillBatch = 4096

// change is a row, or a write to an unpublished table.
type change struct {
	row *row    // nil for an unpublished table
	sub *subtxn // nil outside a savepoint
}

// subtxn is the subtransaction of a savepoint.
type subtxn struct {
	xid     uint64
	rows    int // of the transaction, before the savepoint
	aborted lsn // end of its abort record, or 0
}

// Savepoint begins a subtransaction. Savepoints do not nest.
func (t *Tx) Savepoint() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if t.lost() {
		return
	}
	t.assignLocked()
	t.sub = &subtxn{xid: t.s.newXIDLocked(), rows: len(t.txn.rows)}
	t.s.subtxns[uint32(t.sub.xid)] = t.sub
}

// Release keeps the changes since Savepoint.
func (t *Tx) Release() { t.sub = nil }

// RollbackToSavepoint discards the changes since Savepoint, and ends its subtransaction.
func (t *Tx) RollbackToSavepoint() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if t.lost() {
		return
	}

	e := t.s.wal.append(entryAbort, commitRecord)
	e.txn = t.txn
	e.sub = t.sub
	t.sub.aborted = e.end
	t.txn.rows = slices.Clip(t.txn.rows[:t.sub.rows])
	t.sub = nil
}

// AbortWithStreamAbort rolls back, and has a Stream Abort sent even with protocol 1, as PostgreSQL 18.6 can.
func (t *Tx) AbortWithStreamAbort() {
	t.s.mu.Lock()
	t.txn.stray = true
	t.s.mu.Unlock()
	t.Abort()
}

// buffered is what a walsender knows about a transaction in progress.
type buffered struct {
	txn        *Txn
	sent, read int // changes
	size       int // bytes in memory
	spilled    bool
	streamed   bool
	announced  map[*subtxn]bool  // subtransactions whose rollback is sent
	relations  map[uint32]*shape // Relation messages in its blocks
}

// streamLocked queues the messages of protocol 2 for a WAL entry. It reports whether that completes
// the entry, which it does not for the commit of a transaction without blocks.
func (w *walsender) streamLocked(e *entry) bool {
	switch b := w.bufferOf(e.txn); {
	case e.kind == entryRunningXacts: // which reveals the transactions that a crash has aborted
		for _, b := range slices.Clone(w.buffers) {
			if b.txn.First < e.oldest {
				w.abortLocked(b, e)
			}
		}
		return false
	case e.kind == entryChanges && !e.txn.Foreign:
		w.bufferLocked(b, e)
	case b == nil:
		return false
	case e.kind == entryAbort && e.sub == nil:
		w.abortLocked(b, e)
	case e.kind == entryAbort && b.announced[e.sub]:
		w.queueAbort(b, e, e.sub.xid)
		clear(b.relations)
	case e.kind == entryCommit && b.streamed:
		w.commitLocked(b, e)
	case e.kind == entryCommit:
		w.dropBuffer(b)
		return false
	}
	return true
}

func (w *walsender) bufferOf(t *Txn) *buffered {
	if i := slices.IndexFunc(w.buffers, func(b *buffered) bool { return b.txn == t }); i >= 0 {
		return w.buffers[i]
	}
	return nil
}

func (w *walsender) dropBuffer(b *buffered) {
	w.buffers = slices.DeleteFunc(w.buffers, func(other *buffered) bool { return other == b })
}

func (w *walsender) bufferLocked(b *buffered, e *entry) {
	if b == nil {
		b = &buffered{txn: e.txn, announced: make(map[*subtxn]bool), relations: make(map[uint32]*shape)}
		w.buffers = append(w.buffers, b)
	}

	b.read = e.changes
	b.size = b.size + int(e.end-e.start)
	mayStream := e.start >= w.start
	if b.spilled && mayStream {
		w.queueBlock(b, e, nil)
	}

	for {
		total := 0
		for _, b := range w.buffers {
			total += b.size
		}
		if total < w.s.cfg.WorkMem {
			return
		}

		largest := slices.MaxFunc(w.buffers, func(a, b *buffered) int { return cmp.Compare(a.size, b.size) })
		if mayStream {
			w.queueBlock(largest, e, nil)
		} else {
			largest.spilled = true
			largest.size = 0
		}
	}
}

// queueBlock queues the changes that have not been sent yet, followed by the raw messages.
func (w *walsender) queueBlock(b *buffered, e *entry, raw [][]byte) {
	top := b.txn.XID
	first := byte(1)
	if b.streamed {
		first = 0
	}

	w.queueMessage(e, append(binary.BigEndian.AppendUint32([]byte{'S'}, uint32(top)), first))
	if w.s.streamError != nil {
		w.queue = append(w.queue, nil)
	}

	counts := make(map[*subtxn]int)
	for _, c := range b.txn.changes[b.sent:b.read] {
		xid := top
		if c.sub != nil {
			if c.sub.aborted != 0 && c.sub.aborted <= e.start {
				continue
			}
			xid = c.sub.xid
			counts[c.sub]++
		}
		w.queueRow(b, c.row, xid)
	}

	for _, m := range raw {
		w.queue = append(w.queue, withXID(message(nil, e.start, func(b []byte) []byte { return append(b, m...) }), top))
	}

	w.queueMessage(e, []byte{'E'})
	for sub, n := range counts {
		b.announced[sub] = b.announced[sub] || !b.spilled || n <= spillBatch
	}
	b.sent = b.read
	b.size = 0
	b.spilled = false
	b.streamed = true
}

func (w *walsender) queueRow(b *buffered, r *row, xid uint64) {
	if r == nil || !w.slot.streams(r) || r.Message && !w.messages {
		return
	}

	w.c.recordReadLocked(r, true)
	if r.Message {
		w.queue = append(w.queue, withXID(r.appendMessage(nil), b.txn.XID)) // even inside a savepoint
		return
	}

	rel := w.s.relationOf(r)
	if b.relations[rel.oid] != rel.shape {
		b.relations[rel.oid] = rel.shape
		w.queue = append(w.queue, withXID(rel.append(nil), xid))
	}
	w.queue = append(w.queue, withXID(r.append(nil, rel), xid))
}

func (w *walsender) commitLocked(b *buffered, e *entry) {
	t := b.txn
	if b.sent < b.read || len(t.raw) > 0 {
		w.queueBlock(b, e, t.raw)
	}

	commit := withXID(t.appendCommit(nil), t.XID)
	commit[kindAt] = 'c'
	w.queue = append(w.queue, commit)
	for oid, shape := range b.relations {
		w.relations[oid] = shape
	}
	w.dropBuffer(b)
}

func (w *walsender) abortLocked(b *buffered, e *entry) {
	if b.streamed {
		w.queueAbort(b, e, b.txn.XID)
	}
	w.dropBuffer(b)
}

func (w *walsender) queueAbort(b *buffered, e *entry, xid uint64) {
	w.queueMessage(e, binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32([]byte{'A'}, uint32(b.txn.XID)), uint32(xid)))
}

func (w *walsender) queueMessage(e *entry, m []byte) {
	w.queue = append(w.queue, message(nil, e.start, func(b []byte) []byte { return append(b, m...) }))
}

// kindAt is the offset of a pgoutput message in its CopyData message.
const kindAt = 5 + 25

// withXID inserts an XID after the type byte of the pgoutput message in a CopyData message.
func withXID(m []byte, xid uint64) []byte {
	return endCopy(slices.Insert(m, kindAt+1, binary.BigEndian.AppendUint32(nil, uint32(xid))...), 1)
}

// dequeueLocked sends queued messages until the buffer is full. Their WAL entry counts as decoded
// after the last one.
func (w *walsender) dequeueLocked() error {
	for ; len(w.queue) > 0; w.queue = w.queue[1:] {
		if len(w.c.out) >= flushAt {
			return nil
		}
		if err := w.s.streamError; w.queue[0] == nil && err != nil {
			return w.failLocked(err)
		}
		w.c.out = append(w.c.out, w.queue[0]...)
	}

	w.sent = w.queued.end
	if w.queued.kind == entryCommit {
		w.recordSentLocked(w.sent)
	}
	return nil
}

// abortsAfter reports whether e is the abort record of a transaction or subtransaction with a later XID.
func (e *entry) abortsAfter(xid uint32) bool {
	if e.kind != entryAbort {
		return false
	}
	aborted := e.txn.XID
	if e.sub != nil {
		aborted = e.sub.xid
	}
	return int32(uint32(aborted)-xid) > 0
}

// handleInProgress handles the statements of a relay that reads with protocol 2.
func (s *Server) handleInProgress() {
	s.Handle(Statement{
		Match: Tagged("aborted"), Params: []uint32{pgtype.Int8ArrayOID}, Columns: []Column{{"count", pgtype.Int8OID}},
		Run: func(c *Call) ([][]any, error) {
			var xids []uint32
			err := c.Scan(0, &xids)
			s.mu.Lock()
			defer s.mu.Unlock()
			xids = slices.DeleteFunc(xids, func(xid uint32) bool { return s.subtxns[xid] != nil && s.subtxns[xid].aborted == 0 })
			return [][]any{{int64(len(xids))}}, err
		},
	})

	s.Handle(Statement{
		Match: Tagged("rollback"), Params: []uint32{pgtype.Int8OID, pgtype.Int8OID}, Columns: []Column{{"case", pgtype.BoolOID}},
		Run: func(c *Call) ([][]any, error) {
			var xid uint32
			err := c.Scan(0, &xid)
			s.mu.Lock()
			defer s.mu.Unlock()
			return [][]any{{slices.ContainsFunc(s.wal.entries, func(e entry) bool { return e.abortsAfter(xid) })}}, err
		},
	})

	s.Handle(Statement{
		Match: Tagged("terminate-walsender"), Params: []uint32{pgtype.TextOID, pgtype.Int4OID},
		Run: func(c *Call) ([][]any, error) {
			var name string
			var pid int32
			err := cmp.Or(c.Scan(0, &name), c.Scan(1, &pid))
			if slot, _ := s.Slot(name); err == nil && slot.ActivePID == uint32(pid) {
				s.endWalsender(name)
			}
			return nil, err
		},
	})
}
