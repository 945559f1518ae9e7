package pgfake

import (
	"slices"
	"sync"
	"time"

	"walrelay/checkpoint"
)

// History is what the server has seen its clients do, oldest first. No crash or restore undoes it.
type History struct {
	Polls    Activities // of the outbox, including the snapshot that ends polling
	Leaders  Activities // writes of a phase or of progress to walrelay_state
	Restarts Activities // crashes and shutdowns, which have no process
	Skips    []Skip

	AbandonedSlots []AbandonedSlot
}

// AbandonedSlot is the creation of a slot while walrelay_state did not exist, on a connection that has ended without
// streaming from the slot or dropping it.
type AbandonedSlot struct {
	Activity
	Orderly bool // the client has ended the connection with a Terminate message
}

// Activity is a moment at which a process has acted.
type Activity struct {
	Process string // host of the client
	At      time.Time
}

// Activities are ordered by time.
type Activities []Activity

// Between returns those in an interval, including its ends.
func (all Activities) Between(from, to time.Time) Activities {
	first, _ := slices.BinarySearchFunc(all, from, func(a Activity, t time.Time) int { return a.At.Compare(t) })
	n, _ := slices.BinarySearchFunc(all[first:], to.Add(1), func(a Activity, t time.Time) int { return a.At.Compare(t) })
	return all[first : first+n]
}

// Include reports whether the process has acted.
func (all Activities) Include(process string) bool {
	for _, a := range slices.Backward(all) {
		if a.Process == process {
			return true
		}
	}
	return false
}

// IncludeOtherThan reports whether any other process has acted.
func (all Activities) IncludeOtherThan(process string) bool {
	return slices.ContainsFunc(all, func(a Activity) bool { return a.Process != process })
}

// Skip is a client's drop or advance of a valid slot, which gives up the WAL that the slot still held.
type Skip struct {
	Activity
	Slot       string
	StoredKeep bool // the stored settings of the slot's shard had RELAY_AFTER_PUBLISH=keep
	Unused     bool // the same process had created a slot of that name, nobody had streamed it, and its shard had no stored phase
}

// Read is a moment at which the server has sent a row to a process.
type Read struct {
	Activity
	FromWAL bool // on a stream, not from the outbox or the dead-letter table
}

func (c *Conn) recordReadLocked(r *row, fromWAL bool) {
	if !slices.ContainsFunc(r.reads, func(read Read) bool { return read.Process == c.process && read.FromWAL == fromWAL }) {
		r.reads = append(r.reads, Read{c.activity(), fromWAL})
	}
}

// History returns the history so far. Its slices must not be changed.
func (s *Server) History() History {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.history
}

func (c *Conn) activity() Activity { return Activity{c.process, time.Now()} }

// recordAbandonedSlot runs when the connection has ended.
func (c *Conn) recordAbandonedSlot() {
	c.s.mu.Lock()
	defer c.s.mu.Unlock()
	if c.newSlot != nil {
		c.s.history.AbandonedSlots = append(c.s.history.AbandonedSlots, AbandonedSlot{*c.newSlot, c.terminated})
	}
}

// recordSkipLocked records that the client drops or advances a slot.
func (c *Conn) recordSkipLocked(sl *slot) {
	if sl.lost != "" || sl.owner != nil {
		return
	}
	s := c.s
	s.history.Skips = append(s.history.Skips, Skip{
		Activity: c.activity(), Slot: sl.name,
		StoredKeep: s.settingsLocked(sl.shard)["after_publish"] == string(checkpoint.Keep),
		Unused:     s.slotCreators[sl.name] == c.process && !sl.used && s.stateOfLocked(sl.shard).Phase == "",
	})
}

// LastFailure returns when the server last sent the process an error or ended one of its connections, or zero.
func (s *Server) LastFailure(process string) time.Time {
	s.failures.Lock()
	defer s.failures.Unlock()
	return s.failures.last[process]
}

// failures has its own lock, because errors are sent both with and without the server's.
type failures struct {
	sync.Mutex
	last map[string]time.Time // by process
}

func (c *Conn) recordFailure() {
	f := &c.s.failures
	f.Lock()
	defer f.Unlock()
	if f.last == nil {
		f.last = make(map[string]time.Time)
	}
	f.last[c.process] = time.Now()
}
