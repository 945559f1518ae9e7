package pgfake

import (
	"fmt"
	"slices"
	"time"

	"walrelay/postgres/shard"
)

// slot is a logical replication slot.
type slot struct {
	name      string
	shard     shard.ID
	plugin    string
	database  string
	failover  bool
	origin    lsn // consistent point; earlier commits are never sent
	restart   lsn
	confirmed lsn // confirmed_flush_lsn
	saved     struct{ restart, confirmed lsn }
	candidate struct{ valid, restart lsn } // restart becomes restart_lsn once the client confirms valid
	lost      string                       // invalidation reason, such as wal_removed; empty if valid

	used bool // a stream has begun

	owner     *Conn // a temporary slot is dropped with this connection; nil for other slots
	active    *Conn
	busyUntil time.Time // the slot appears active until this time, without a connection
	busyPID   uint32
}

// SlotState is what pg_replication_slots shows of a slot.
type SlotState struct {
	Name, Plugin, Database  string
	Failover                bool
	ActivePID               uint32 // 0: not active
	Streaming               bool   // a walsender is running, whereas ActivePID can outlast its connection; not in the view
	RestartLSN              lsn    // 0 if the slot is lost
	ConfirmedFlushLSN       lsn
	WALStatus               string // reserved or lost
	InvalidationReason      string
	SavedConfirmedFlushLSN  lsn // the position restored after a crash; not in the view
	RetainedWAL, UnreadByUs int64
}

// Slot returns the state of a slot.
func (s *Server) Slot(name string) (SlotState, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	sl, ok := s.slots[name]
	if !ok {
		return SlotState{}, false
	}

	st := SlotState{
		Name: sl.name, Plugin: sl.plugin, Database: sl.database, Failover: sl.failover,
		ActivePID: sl.pid(), Streaming: sl.active != nil && sl.active.stream != nil, RestartLSN: sl.restart, ConfirmedFlushLSN: sl.confirmed,
		WALStatus: "reserved", InvalidationReason: sl.lost, SavedConfirmedFlushLSN: sl.saved.confirmed,
		RetainedWAL: int64(s.wal.insert - sl.restart), UnreadByUs: int64(s.wal.insert) - int64(sl.confirmed),
	}
	if sl.lost != "" {
		st.WALStatus = "lost"
		st.RestartLSN = 0
	}
	return st, true
}

func (sl *slot) pid() uint32 {
	switch {
	case sl.active != nil:
		return sl.active.pid
	case sl.owner != nil:
		return sl.owner.pid
	case time.Now().Before(sl.busyUntil):
		return sl.busyPID
	}
	return 0
}

func (sl *slot) save() { sl.saved.restart, sl.saved.confirmed = sl.restart, sl.confirmed }

// forget reverts the slot to its persisted state, as a restart does.
func (sl *slot) forget() {
	sl.restart = sl.saved.restart
	sl.confirmed = sl.saved.confirmed
	sl.candidate.valid = 0
	sl.candidate.restart = 0
	sl.active = nil
	sl.busyUntil = time.Time{}
}

// confirm models LogicalConfirmReceivedLocation. It accepts any higher LSN, and persists the slot
// only if restart_lsn also advances.
func (sl *slot) confirm(flush lsn) {
	if flush > sl.confirmed {
		sl.confirmed = flush
	}
	if c := sl.candidate; c.valid != 0 && flush >= c.valid {
		sl.candidate.valid = 0
		sl.candidate.restart = 0
		sl.restart = max(sl.restart, c.restart)
		sl.save()
	}
}

// CreateSlot creates a slot without waiting for transactions. It panics if the slot exists.
func (s *Server) CreateSlot(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, exists := s.slots[name]; exists {
		panic(fmt.Sprintf("slot %q is made twice", name))
	}
	s.createSlotLocked(name, "pgoutput", false)
}

func (s *Server) createSlotLocked(name, plugin string, failover bool) *slot {
	at := s.runningXactsLocked()
	s.wal.flushTo(s.wal.insert)
	sl := &slot{name: name, shard: shardNamed(name), plugin: plugin, database: s.cfg.Database, failover: failover, origin: at, restart: at, confirmed: at}
	sl.save()
	s.slots[name] = sl
	s.wakeStreamsLocked()
	return sl
}

// slotOptions are the options of CREATE_REPLICATION_SLOT.
type slotOptions struct{ temporary, failover, useSnapshot bool }

// createSlot implements CREATE_REPLICATION_SLOT, which waits for all writing transactions.
func (c *Conn) createSlot(name, plugin string, o slotOptions) (*slot, error) {
	s := c.s
	s.mu.Lock()
	defer s.mu.Unlock()

	exists := &Error{Code: "42710", Message: fmt.Sprintf("replication slot %q already exists", name)}
	if s.slots[name] != nil {
		return nil, exists
	}

	before := s.nextXID
	err := c.waitLocked(func() bool {
		for xid := range s.running {
			if xid < before {
				return false
			}
		}
		return true
	})
	if err != nil {
		return nil, err
	}
	if s.slots[name] != nil { // PostgreSQL reserves the name before it waits, so one creation never replaces another
		return nil, exists
	}

	sl := s.createSlotLocked(name, plugin, o.failover)
	s.slotCreators[name] = c.process
	if !s.catalog.StateTable && !o.temporary {
		c.newSlot = new(c.activity())
	}
	if o.temporary {
		sl.owner = c
	}
	if o.useSnapshot && c.repeatable {
		// The slot's snapshot sees every transaction that has its commit record before the slot's start.
		c.frozen = &frozen{open: slices.Collect(s.table.open(false))}
	}
	return sl, nil
}

// dropSlot is DROP_REPLICATION_SLOT; with wait it waits until nobody uses the slot.
func (c *Conn) dropSlot(name string, wait bool) error {
	s := c.s
	s.mu.Lock()
	defer s.mu.Unlock()

	sl, ok := s.slots[name]
	if !ok {
		return noSlot(name)
	}
	if wait {
		defer time.AfterFunc(time.Until(sl.busyUntil), s.broadcast).Stop()
		if err := c.waitLocked(func() bool { return sl.pid() == 0 }); err != nil {
			return err
		}
	}
	if pid := sl.pid(); pid != 0 {
		return slotActive(name, pid)
	}

	c.recordSkipLocked(sl)
	delete(s.slots, name)
	return nil
}

// DropSlot removes a slot that no connection uses, as an operator would.
func (s *Server) DropSlot(name string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	sl, ok := s.slots[name]
	if !ok || sl.active != nil {
		return false
	}
	delete(s.slots, name)
	return true
}

func noSlot(name string) *Error {
	return &Error{Code: "42704", Message: fmt.Sprintf("replication slot %q does not exist", name)}
}

func slotActive(name string, pid uint32) *Error {
	return &Error{Code: "55006", Message: fmt.Sprintf("replication slot %q is active for PID %d", name, pid)}
}

// lostError returns the version-specific START_REPLICATION error for an invalidated slot.
func lostError(major int, name, reason string) *Error {
	e := &Error{Code: "55000", Detail: "This slot has been invalidated because it exceeded the maximum reserved size."}
	switch {
	case major >= 18:
		e.Message = fmt.Sprintf("can no longer access replication slot %q", name)
		e.Detail = fmt.Sprintf("This replication slot has been invalidated due to %q.", reason)
	case major >= 16:
		e.Message = fmt.Sprintf("can no longer get changes from replication slot %q", name)
	default:
		e.Message = fmt.Sprintf("cannot read from logical replication slot %q", name)
	}
	return e
}

// InvalidateSlot sets wal_status to "lost". The slot's client gets 57P01, and START_REPLICATION
// then fails with 55000.
func (s *Server) InvalidateSlot(name, reason string) bool {
	s.mu.Lock()
	sl, ok := s.slots[name]
	if !ok {
		s.mu.Unlock()
		return false
	}

	sl.lost = reason
	user := sl.active
	s.mu.Unlock()
	if user != nil {
		s.endConns(errTerminated(), func(c *Conn) bool { return c == user })
	}
	return true
}

func errTerminated() *Error {
	return &Error{Severity: "FATAL", Code: "57P01", Message: "terminating connection due to administrator command"}
}
