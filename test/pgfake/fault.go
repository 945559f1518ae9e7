package pgfake

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Stop performs a fast shutdown. SQL sessions end with 57P01, new connections get 57P03, and
// walsenders wait until their clients confirm everything or disconnect. If ctx ends first, the
// server crashes instead.
func (s *Server) Stop(ctx context.Context) error {
	s.mu.Lock()
	s.phase = stopping
	s.mu.Unlock()
	s.endConns(errTerminated(), func(c *Conn) bool { return c.stream == nil })

	s.mu.Lock()
	s.wal.append(entryOther, shutdownSize)
	s.wal.flushTo(s.wal.insert)
	s.wakeStreamsLocked()
	err := s.awaitLocked(ctx, func() bool { return len(s.conns) == 0 })
	if err == nil {
		s.shutdowns++
	}
	if err == nil && s.cfg.Major >= 17 {
		for _, sl := range s.slots { // from PostgreSQL 17, the shutdown checkpoint persists slots
			sl.save()
		}
	}
	s.mu.Unlock()
	s.Crash()
	if err != nil {
		return fmt.Errorf("stop: a walsender did not end: %w", err)
	}
	return nil
}

// Crash closes all connections abruptly and leaves the server down. Unflushed commits are lost, and
// slots revert to their persisted state.
func (s *Server) Crash() {
	s.mu.Lock()
	s.phase = down
	s.refuseLocked()
	s.mu.Unlock()
	s.drop()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.wal.crash()
	s.forkedLocked(s.wal.flush)

	for _, tx := range s.running {
		if tx.done { // committed, so visible after recovery
			tx.showLocked()
		}
	}

	s.boots++
	s.history.Restarts = append(s.history.Restarts, Activity{At: time.Now()})
	clear(s.running)
	s.lastXID = s.nextXID - 1
	clear(s.locks)

	for _, sl := range s.slots {
		sl.forget()
	}

	s.resequenceLocked()
	s.table.locked = false
	s.stateLocked = false
	for _, r := range s.table.rows {
		r.lockedBy = nil
	}
}

// drop closes all connections and waits for their cleanup.
func (s *Server) drop() {
	s.endConns(nil, func(*Conn) bool { return true })
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.conns) > 0 {
		s.cond.Wait()
	}
}

// resequenceLocked resets the sequence to follow the highest row, so that lost ids are reused.
func (s *Server) resequenceLocked() {
	if s.cfg.Keys == UUID { // uuids are never reused
		return
	}
	s.table.nextID = 1
	for id := range s.table.rows {
		s.table.nextID = max(s.table.nextID, id+1)
	}
}

// Recover makes new connections get 57P03 "starting up", as after a crash.
func (s *Server) Recover() { s.setPhase(starting) }

// Start makes the server accept connections again.
func (s *Server) Start() { s.setPhase(up) }

func (s *Server) setPhase(p phase) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.phase = p
	s.refuseLocked()
}

// Terminate is pg_terminate_backend for the connections that match: FATAL 57P01.
func (s *Server) Terminate(match func(*Conn) bool) { s.endConns(errTerminated(), match) }

// DropNextCancel makes the next cancel request ineffective, as if it had overtaken its statement.
func (s *Server) DropNextCancel() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.droppedCancels++
}

// Checkpoint persists the position of every slot, so that it survives a crash.
func (s *Server) Checkpoint() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sl := range s.slots {
		sl.save()
	}
}

// FailStream makes every stream fail with err at its next transaction or block, until called with nil.
func (s *Server) FailStream(err *Error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.streamError = err
}

// AdvanceSlot implements pg_replication_slot_advance for an inactive slot.
func (s *Server) AdvanceSlot(name string, to lsn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.advanceSlotLocked(name, to)
}

func (s *Server) advanceSlotLocked(name string, to lsn) bool {
	sl, ok := s.slots[name]
	if !ok || sl.pid() != 0 || to <= sl.confirmed {
		return false
	}
	sl.confirmed = to
	sl.origin = max(sl.origin, to) // the checker ignores the skipped range
	sl.save()
	return true
}

// HoldSlot makes a slot appear active for d.
func (s *Server) HoldSlot(name string, d time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sl, ok := s.slots[name]
	if !ok || sl.active != nil {
		return false
	}
	sl.busyUntil = time.Now().Add(d)
	sl.busyPID = 3999
	return true
}

// Backup is a copy of the data directory.
type Backup struct {
	wal          wal
	table        table
	rows         []rowImage
	slots        map[string]slot
	states       []version
	slotRows     []slotRow
	progress     []progress
	deadLettered []*deadLetter
	timeline     int32
	nextXID      uint64
	lastXID      uint64
}

type rowImage struct {
	r *row
	s row
}

// Backup takes a base backup, which excludes running transactions.
func (s *Server) Backup() *Backup {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.wal.flushTo(s.wal.insert)

	img := &Backup{
		wal:   wal{insert: s.wal.insert, flush: s.wal.flush, entries: append([]entry(nil), s.wal.entries...)},
		table: s.table, slots: make(map[string]slot), states: slices.Clone(s.states), slotRows: slices.Clone(s.slotRows),
		progress: slices.Clone(s.progresses), deadLettered: deadLettersAt(s.deadLettered, s.wal.insert),
		timeline: s.timeline, nextXID: s.nextXID, lastXID: s.nextXID - 1,
	}

	img.table.rows = maps.Clone(s.table.rows)
	img.table.waiting = nil
	for _, r := range s.table.rows {
		img.rows = append(img.rows, rowImage{r, *r})
	}

	for name, sl := range s.slots {
		if sl.owner == nil {
			img.slots[name] = *sl
		}
	}
	return img
}

// Restore replaces the data directory with a backup and leaves the server down. The system id and
// timeline do not change, but later LSNs are reused.
func (s *Server) Restore(img *Backup) {
	s.Crash()
	s.mu.Lock()
	defer s.mu.Unlock()

	s.wal = wal{insert: img.wal.insert, flush: img.wal.flush, entries: append([]entry(nil), img.wal.entries...)}
	next := s.table.nextID
	s.table = img.table
	if s.cfg.Keys == UUID {
		s.table.nextID = next
	}

	s.table.rows = maps.Clone(img.table.rows)
	s.table.waiting = nil
	s.table.locked = false

	for _, im := range img.rows {
		txn := im.r.txn
		reads := im.r.reads
		returned := im.r.returned || im.r.gone == removedByApp
		*im.r = im.s
		im.r.lockedBy = nil
		im.r.reads = reads
		im.r.returned = returned
		txn.shown = true
	}

	s.slots = make(map[string]*slot, len(img.slots))
	for name, sl := range img.slots {
		sl.forget()
		s.slots[name] = &sl
	}

	s.slotRows = slices.Clone(img.slotRows)
	s.timeline = img.timeline
	s.states = slices.Clone(img.states)
	s.progresses = slices.Clone(img.progress)
	s.deadLettered = deadLettersAt(img.deadLettered, img.wal.insert)
	s.nextXID = img.nextXID
	s.lastXID = img.lastXID
	s.generation++
}

// Promote fails over to a standby that had replayed up to at. Later WAL is lost, a new timeline
// starts, and slots revert to their persisted state, as synchronized ones do. The server is left down.
func (s *Server) Promote(at lsn) {
	s.Crash()
	s.mu.Lock()
	defer s.mu.Unlock()

	n := s.wal.at(at)
	if n == len(s.wal.entries) {
		at = s.wal.flush
	} else {
		at = s.wal.entries[n].start
	}

	for i := len(s.wal.entries) - 1; i >= n; i-- {
		if e := s.wal.entries[i]; e.kind == entryCommit {
			s.loseLocked(e.txn)
			s.unsettleLocked(e.end)
		}
	}

	s.wal.entries = s.wal.entries[:n:n]
	s.wal.insert = at
	s.wal.flush = at
	s.forkedLocked(at)

	for _, l := range s.deadLettered {
		l.of.deadLettered = l.made <= at
	}

	s.deadLettered = deadLettersAt(s.deadLettered, at)
	for name, sl := range s.slots {
		if sl.origin > at { // the slot was created after the standby's replay position
			delete(s.slots, name)
			continue
		}
		sl.confirmed = min(sl.confirmed, at)
		sl.restart = min(sl.restart, at)
		sl.save()
	}

	s.timeline++
	s.resequenceLocked()
	s.generation++
}

// LoseSlots follows Promote for a standby to which the slots were not synchronized.
func (s *Server) LoseSlots() {
	s.mu.Lock()
	defer s.mu.Unlock()
	clear(s.slots)
}

// unsettleLocked undoes the updates or deletes of the lost commit that ends at end.
func (s *Server) unsettleLocked(end lsn) {
	s.table.waiting = nil
	for _, e := range s.wal.entries {
		if e.kind != entryCommit {
			continue
		}
		for _, r := range e.txn.rows {
			if r.firstSettled == end {
				r.firstSettled = 0
			}
			if r.settled != end {
				continue
			}

			r.settled = 0
			r.marked = r.PublishedAt
			if r.gone == deletedByRelay {
				r.gone = present
				s.table.rows[r.ID] = r
			}
		}
	}
}
