package pgfake

import (
	"encoding/binary"
	"time"
)

// Tx is a transaction of a writer. It is used by one goroutine.
type Tx struct {
	s    *Server
	txn  *Txn
	done bool
	boot int // Server.boots at Begin; a later crash aborts the transaction

	began    time.Time // value of now()
	commands int       // number of Insert calls so far
	sub      *subtxn   // of the open savepoint, or nil
}

func (t *Tx) lost() bool { return t.boot != t.s.boots }

// Begin starts a transaction. As in PostgreSQL it has no xid until it writes.
func (s *Server) Begin() *Tx { return s.begin(&Txn{}) }

// BeginForeign starts a transaction in another database of the cluster.
func (s *Server) BeginForeign() *Tx { return s.begin(&Txn{Foreign: true}) }

func (s *Server) begin(txn *Txn) *Tx {
	s.mu.Lock()
	defer s.mu.Unlock()
	return &Tx{s: s, txn: txn, boot: s.boots, began: time.Now()}
}

// Commit inserts the rows in one transaction, flushed and visible.
func (s *Server) Commit(rows ...Row) *Txn {
	tx := s.Begin()
	tx.Insert(rows...)
	return tx.Commit()
}

// Insert writes rows into the outbox, or into the table that a row names.
func (t *Tx) Insert(rows ...Row) {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.txn.Foreign {
		panic("pgfake: another database has no outbox")
	}
	if t.lost() {
		return
	}

	t.assignLocked()
	var span entry
	t.commands++

	for i := range rows {
		r := &row{Row: rows[i], txn: t.txn, shape: s.table.shape, streamed: s.table.published, keys: s.cfg.Keys, command: t.commands}
		if r.Relation == "" {
			if r.CreatedAt.IsZero() && !s.cfg.Keys.numbered() {
				r.CreatedAt = t.began
			}
			s.completeLocked(r, len(t.txn.rows))
		}

		start, end := s.wal.put(rowRecord + len(r.Payload))
		r.lsn = start
		if r.Message {
			s.emitLocked(r, end)
		}
		t.firstLocked(&span, start, end)
		t.txn.rows = append(t.txn.rows, r)
		t.txn.changes = append(t.txn.changes, change{r, t.sub})
	}

	if len(rows) > 0 {
		t.logLocked(span)
	}
}

// logLocked adds the WAL of the transaction's latest changes.
func (t *Tx) logLocked(span entry) {
	span.kind = entryChanges
	span.txn = t.txn
	span.changes = len(t.txn.changes)
	t.s.wal.entries = append(t.s.wal.entries, span)
}

// completeLocked fills in what a column's default would.
func (s *Server) completeLocked(r *row, ordinal int) {
	if r.ID == 0 {
		r.ID = s.table.nextID
	}

	s.table.nextID = max(s.table.nextID, r.ID+1)
	if r.EventID == [16]byte{} {
		// Event ids must stay unique even if a crash or restore reuses row ids.
		binary.BigEndian.PutUint64(r.EventID[:8], r.txn.XID)
		binary.BigEndian.PutUint32(r.EventID[8:12], uint32(ordinal))
		binary.BigEndian.PutUint32(r.EventID[12:], uint32(s.generation))
	}
	if r.CreatedAt.IsZero() {
		r.CreatedAt = time.Now()
	}

	r.marked = r.PublishedAt
	r.shardKey = s.cfg.ShardKey.Of(&r.Row)
	if r.keys == UUID {
		s.numbers.Store(r.EventID, r.ID)
	}
}

// Write writes WAL for tables outside the publication. A transaction with no other changes is
// streamed as Begin and Commit by PostgreSQL 14, and not at all by later versions.
func (t *Tx) Write(bytes int) {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.lost() {
		return
	}

	t.assignLocked()
	start, end := s.wal.put(bytes)
	var span entry
	t.firstLocked(&span, start, end)
	t.txn.changes = append(t.txn.changes, change{sub: t.sub})
	t.logLocked(span)
}

// Raw appends an encoded pgoutput message, such as Truncate, after the transaction's rows.
func (t *Tx) Raw(msg []byte) {
	t.Write(rowRecord)
	t.txn.raw = append(t.txn.raw, msg)
}

func (t *Tx) assignLocked() {
	if t.txn.XID != 0 {
		return
	}
	t.txn.XID = t.s.newXIDLocked()
	t.s.running[t.txn.XID] = t
}

func (s *Server) newXIDLocked() uint64 {
	for uint32(s.nextXID) < 3 { // xids 0 to 2 are reserved in every epoch
		s.nextXID++
	}
	s.nextXID++
	return s.nextXID - 1
}

// XID is the transaction's 64-bit id; 0 before it has written.
func (t *Tx) XID() uint64 {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	return t.txn.XID
}

func (t *Tx) firstLocked(span *entry, start, end lsn) {
	if t.txn.First == 0 {
		t.txn.First = start
		t.txn.Began = time.Now()
	}
	if span.start == 0 {
		span.start = start
	}
	span.end = end
}

// Commit flushes the transaction and makes it visible. It returns nil if the server has crashed
// since Begin.
func (t *Tx) Commit() *Txn { return t.commit(true, true) }

// CommitHidden flushes the commit, so that it is streamed, but keeps it invisible until Show. It
// models a backend that is still in ProcArray, for example waiting for a synchronous standby.
func (t *Tx) CommitHidden() *Txn { return t.commit(true, false) }

// CommitAsync commits with synchronous_commit=off. A crash before the next flush loses it.
func (t *Tx) CommitAsync() *Txn { return t.commit(false, true) }

func (t *Tx) commit(flush, show bool) *Txn {
	s := t.s
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.done {
		panic("pgfake: the transaction has ended")
	}

	t.done = true
	if t.lost() {
		return nil
	}
	if t.txn.XID == 0 {
		return t.txn // a read-only transaction leaves no trace
	}

	t.txn.CommitTime = time.Now()
	e := s.wal.append(entryCommit, commitRecord)
	e.txn = t.txn
	t.txn.Final = e.start
	t.txn.End = e.end
	for _, r := range t.txn.rows {
		switch {
		case r.Relation != "":
		case r.Deleted:
			r.gone = removedByApp
		default:
			s.table.put(r)
		}
	}

	if show {
		t.showLocked()
	}
	if flush {
		s.wal.flushTo(e.end)
	} else {
		s.wal.undo = append(s.wal.undo, undo{e.end, func() { s.loseLocked(t.txn) }})
	}
	s.wakeStreamsLocked()
	return t.txn
}

// Show makes a transaction that was committed by CommitHidden visible.
func (t *Tx) Show() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if !t.done || t.lost() {
		return
	}
	t.showLocked()
	t.s.cond.Broadcast()
}

func (t *Tx) showLocked() {
	if !t.txn.shown {
		t.txn.shown = true
		t.txn.Visible = time.Now()
	}
	delete(t.s.running, t.txn.XID)
	t.s.lastXID = max(t.s.lastXID, t.txn.XID)
}

// Abort rolls back.
func (t *Tx) Abort() {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	t.done = true
	if t.txn.XID == 0 || t.lost() {
		return
	}

	delete(t.s.running, t.txn.XID)
	t.s.lastXID = max(t.s.lastXID, t.txn.XID)
	t.s.wal.append(entryAbort, commitRecord).txn = t.txn
	t.s.cond.Broadcast()
}

// loseLocked removes the rows of a lost commit.
func (s *Server) loseLocked(txn *Txn) {
	for _, r := range txn.rows {
		if s.table.rows[r.ID] == r {
			delete(s.table.rows, r.ID)
		}
		r.gone = removedByApp
	}
}

// writeOtherLocked commits a transaction with no published changes and returns its end LSN.
func (s *Server) writeOtherLocked(flush bool) lsn {
	_, end := s.writeRecordLocked(flush)
	return end
}

// writeRecordLocked is like writeOtherLocked but also returns the end of the data record.
func (s *Server) writeRecordLocked(flush bool) (record, end lsn) {
	tx := &Tx{s: s, txn: &Txn{}, boot: s.boots}
	tx.assignLocked()
	start, record := s.wal.put(rowRecord)
	tx.txn.First = start
	s.wal.entries = append(s.wal.entries, entry{start: start, end: record})
	e := s.wal.append(entryCommit, commitRecord)
	e.txn = tx.txn
	tx.txn.Final = e.start
	tx.txn.End = e.end
	tx.txn.CommitTime = time.Now()
	tx.showLocked()
	if flush {
		s.wal.flushTo(e.end)
	}
	s.wakeStreamsLocked()
	return record, e.end
}
