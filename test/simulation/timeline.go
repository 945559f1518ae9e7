package simulation

import (
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/checkpoint"
	"walrelay/outbox"
	"walrelay/postgres/shard"
	"walrelay/test/pgfake"
)

// timeline records the simulator's state at each fault, so that an exception applies only to the events
// that the fault affected. It is guarded by world.mu.
type timeline struct {
	marks        map[outbox.EventID]marks
	lastRollback time.Time // of the last failover or restore that lost WAL
	promoted     bool      // there has been a failover
	gaps         []gap
	pauses       []pause
	stalls       []stall
	brokenInits  map[string]time.Time // by host: when a LateRequest last broke the connection of its InitProducerID
	stateLocks   []interval           // walrelay_state was locked
	epochResets  []interval           // brokers returned errors after which the client resets its producer epoch

	history      pgfake.History // as of the final check
	finalLSN     pglogrepl.LSN  // the slots must confirm it; only remainingSlotWork uses it
	endedPolling bool           // the last leader had RELAY_MODE=polling

	committedEvents []*expected                 // as of the final check
	missingByKey    map[*routing]map[string]int // caches firstMissing

	checkpoints []checkpointSample // confirmed LSNs that must survive a crash
	candidate   checkpointSample   // joins checkpoints once it is checkpointAge old
	blocked     time.Time          // until then a fault may keep relays from writing to PostgreSQL
}

type interval struct{ from, to time.Time }

func lasting(d time.Duration) interval { return interval{from: time.Now(), to: time.Now().Add(d)} }

func (i interval) overlaps(other interval) bool {
	return !i.from.After(other.to) && !other.from.After(i.to)
}

// marks is what faults have done to an event.
type marks struct {
	beforeSlot bool // its slot was replaced with a later one, and walrelay_state had no record of the first
	undone     bool // a failover or restore lost its published_at update or dead letter, and left the slot past it
	unrecorded bool // the same fault lost the record of the slot

	forgotten   int        // how often the record that it was sent has been lost
	forgottenBy allowances // the causes

	recovered time.Time // when the last walrelay slot recover began that saw its row pending
}

// commit is the state of the slot when a transaction committed.
type commit struct {
	held      map[shard.ID]bool // the shard had a valid slot
	recorded  bool              // walrelay_state had a record of a slot
	walsender uint32            // of the relay that was streaming, or 0
}

// gap is a period in which the scenario denies the relay a usable slot.
type gap struct {
	interval                 // while open is set, interval.to is the end of the fault
	initial    bool          // no fault has caused it: the first slot has yet to be created
	firstOnly  bool          // the slots of the other shards are not affected
	threat     bool          // the fault only invites a relay to drop the slot; see actualGaps
	open       bool          // no relay has streamed from a healthy slot since the fault
	after      pglogrepl.LSN // confirmed_flush_lsn when the gap opened
	unrecorded bool          // a fault caused it while walrelay_state had no record of the slot, so no later relay can detect it
}

type pause struct {
	interval // from the leader's acknowledgement to the resume command
	topic    string
}

// stall is a period in which a relay's connections to PostgreSQL were half open.
type stall struct {
	interval
	host  string
	after pglogrepl.LSN // confirmed_flush_lsn when it began
}

type checkpointSample struct {
	at        time.Time
	lsn       pglogrepl.LSN
	walsender uint32
}

// checkpointAge is how long after confirming an LSN a relay must have stored it durably in
// walrelay_state. The relay writes there once a second, with an asynchronous commit.
const checkpointAge = 3 * time.Second

// serverCheckInterval is how often a streaming relay checks the slot and walrelay_state.
const serverCheckInterval = 5 * time.Second

// openGap records that a fault will make the slot unusable for d. Call it before the fault, while
// the slot's confirmed LSN can still be read.
func (w *world) openGap(d time.Duration) {
	w.addGap(gap{interval: lasting(d + sampleInterval), unrecorded: !w.pg.HasSlotRecord()})
}

// openFirstGap is like openGap, for a fault that affects only world.firstSlot.
func (w *world) openFirstGap() {
	w.addGap(gap{interval: lasting(sampleInterval), unrecorded: !w.pg.HasSlotRecord(), firstOnly: true})
}

// threatenGap is like openGap, for a fault that leaves the slot usable unless the disk guard drops it.
func (w *world) threatenGap(d time.Duration) {
	w.addGap(gap{interval: lasting(d + sampleInterval), unrecorded: !w.pg.HasSlotRecord(), threat: true})
}

func (w *world) addGap(g gap) {
	slot, _ := w.slotState()
	g.open = true
	g.after = slot.ConfirmedFlushLSN
	w.mu.Lock()
	defer w.mu.Unlock()
	w.gaps = append(w.gaps, g)
}

// actualGaps returns the gaps, without the threats to which no relay has given up a slot.
func (w *world) actualGaps() []gap {
	skips := w.pg.History().Skips
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.gaps), func(g gap) bool {
		return g.threat && !slices.ContainsFunc(skips, func(s pgfake.Skip) bool { return !s.At.Before(g.from) && (g.open || !s.At.After(g.to)) })
	})
}

func (w *world) inGap() bool {
	return slices.ContainsFunc(w.actualGaps(), func(g gap) bool { return g.open })
}

func (w *world) inGapSince(since time.Time) bool {
	return slices.ContainsFunc(w.actualGaps(), func(g gap) bool { return g.open || g.to.After(since) })
}

// slotHealthy reports whether a relay can stream without reading the table first.
func (w *world) slotHealthy() bool {
	slot, ok := w.slotState()
	return ok && slot.InvalidationReason == "" && slot.RetainedWAL < int64(w.plan.Setup.maxRetained()) && w.pg.Published() &&
		(!w.hasState() || w.storedPhase() == "streaming")
}

// sampleSlot ends the open gaps if a relay streams from a healthy slot. It also records confirmed
// LSNs that are old enough for the relay to have stored them durably.
func (w *world) sampleSlot() {
	slot, _ := w.slotState()
	healthy := slot.Streaming && w.slotHealthy()
	now := time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()

	for i := range w.gaps {
		if g := &w.gaps[i]; g.open && healthy && now.After(g.to) {
			g.open = false
			g.to = now
		}
	}

	if c := w.candidate; slot.Streaming && c.walsender == slot.ActivePID && c.at.After(w.blocked) {
		if now.Sub(c.at) < checkpointAge {
			return
		}
		w.checkpoints = append(w.checkpoints, checkpointSample{at: now, lsn: c.lsn, walsender: c.walsender})
	}
	w.candidate = checkpointSample{at: now, lsn: slot.ConfirmedFlushLSN, walsender: slot.ActivePID}
}

// blockWrites records that relays may be unable to store their progress for d.
func (w *world) blockWrites(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if until := time.Now().Add(d); until.After(w.blocked) {
		w.blocked = until
	}
}

// mark changes the marks of an event.
func (w *world) mark(id outbox.EventID, change func(*marks)) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.marks[id]
	change(&m)
	w.marks[id] = m
}

// forget marks an event as forgotten, even if no relay has read it yet: it may be on its way to one.
func (w *world) forget(id outbox.EventID, cause allowances) {
	w.mark(id, func(m *marks) { m.forgotten, m.forgottenBy = m.forgotten+1, m.forgottenBy|cause })
}

// unconfirmed returns the events that their slots would stream.
func (w *world) unconfirmed() []*expected {
	return slices.DeleteFunc(w.eventsOf(w.pg.Txns()), func(e *expected) bool {
		slot, exists := w.pg.Slot(w.slotOf(e.row))
		return !exists || e.txn.End <= slot.ConfirmedFlushLSN
	})
}

// restart takes PostgreSQL down with stop, which moves the slots back. Without a usable walrelay_state, they are the
// only record of progress.
func (w *world) restart(stop func()) {
	since := time.Now().Add(-checkpointAge)
	stop()
	w.mu.Lock()
	locked := slices.ContainsFunc(w.stateLocks, interval{from: since, to: time.Now()}.overlaps)
	w.mu.Unlock()
	if locked || !w.hasState() {
		for _, e := range w.unconfirmed() {
			w.forget(e.row.EventID, forgottenInRestart)
		}
	}
}

// rollBack runs a failover or restore and records what it lost.
func (w *world) rollBack(replace func()) {
	_, before := w.pg.LSN()
	replace()
	w.sampleKeep()
	_, after := w.pg.LSN()

	// A return to a moment within an earlier gap undoes the recovery from it, even if the slot was valid again by then.
	disrupted := !w.slotHealthy() || w.inGap() || w.pg.HasOpenGap()
	unrecorded := w.hasState() && !w.pg.HasSlotRecord()
	if disrupted {
		w.openGap(0)
	}
	if after < before {
		w.marked.Store(false) // the operator's marks may be gone, and markedAfter would match a later state
		w.markRolledBack(w.plan.Setup.After != checkpoint.Keep || w.plan.Setup.LeavesKeep || disrupted, unrecorded)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if after < before {
		w.lastRollback = time.Now()
	}
	w.backups = nil
	w.recent = nil
}

// markRolledBack marks the events that PostgreSQL does not show as published after a failover or restore.
// readsTable is false if relays ignore pending rows, as they normally do with RELAY_AFTER_PUBLISH=keep.
func (w *world) markRolledBack(readsTable, unrecorded bool) {
	waiting := make(map[outbox.EventID]bool)
	listed := w.pg.Listed()
	for _, l := range w.pg.DeadLetters() {
		waiting[l.EventID] = true
	}

	for _, e := range w.eventsOf(w.pg.Txns()) {
		slot, exists := w.pg.Slot(w.slotOf(e.row))
		passed := e.txn.End <= slot.ConfirmedFlushLSN
		st, ok := w.pg.Row(e.row.ID)
		pending := readsTable && ok && st.Row.EventID == e.row.EventID && st.Marked.IsZero()
		if pending || listed[e.row.ID] || waiting[e.row.EventID] || exists && !passed {
			w.forget(e.row.EventID, forgottenInRollback)
		}
		if passed && !waiting[e.row.EventID] && (pending || w.walOnly(e) && e.fate.DeadLettered) {
			w.mark(e.row.EventID, func(m *marks) { m.undone, m.unrecorded = true, m.unrecorded || unrecorded })
		}
	}
}

func (t *timeline) rolledBackSince(at time.Time) bool { return !t.lastRollback.Before(at) }

// within reports whether the event was unconfirmed when the gap opened, or committed during it. The publication
// applies at the insert, so a row that it omits can commit after the gap.
func (e *expected) within(g gap) bool {
	at := e.txn.CommitTime
	if !e.fate.Streamed {
		at = e.txn.Began
	}
	return (!g.firstOnly || e.shard.First()) && e.txn.End > g.after && (g.open || !at.After(g.to))
}
