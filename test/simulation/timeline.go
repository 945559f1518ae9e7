package simulation

import (
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// timeline records when faults had which effect, so that an exemption applies only to the events
// that a fault affected. It is guarded by world.mu.
type timeline struct {
	deadLettered bool      // some row was dead-lettered; set by the final check
	streamed     bool      // a relay has streamed
	adoptedSlot  time.Time // when the slot was replaced, if that was before any relay had led
	rollbacks    []rollback
	gaps         []gap
	pauses       []pause
	stalls       []stall
	stateLocks   []interval // walrelay_state was locked
	epochResets  []interval // brokers returned errors after which the client resets its producer epoch

	finalLSN       pglogrepl.LSN // the slots must confirm it; only remainingWork uses it
	lostSlotRecord bool          // a failover or restore went back to before the first stream

	checkpoints []checkpointSample // confirmed LSNs that must survive a crash
	candidate   checkpointSample   // joins checkpoints once it is checkpointAge old
	blocked     time.Time          // until then a fault may keep relays from writing to PostgreSQL
}

type interval struct{ from, to time.Time }

func lasting(d time.Duration) interval { return interval{time.Now(), time.Now().Add(d)} }

func (i interval) overlaps(other interval) bool {
	return !i.from.After(other.to) && !other.from.After(i.to)
}

// rollback is a failover or restore that lost WAL.
type rollback struct {
	at time.Time

	// Events that the slot had passed, and whose published_at update or dead letter was lost.
	unsettled map[outbox.EventID]bool
}

// gap is a period in which the scenario denies the relay a usable slot.
type gap struct {
	interval               // while open is set, interval.to is the end of the fault
	open     bool          // no relay has streamed from a healthy slot since the fault
	after    pglogrepl.LSN // confirmed_flush_lsn when the gap opened
	initial  bool          // no relay had streamed yet, so none can detect the gap
}

type pause struct {
	interval // from the leader's acknowledgement to the resume command
	topic    string
}

// stall is a period in which a relay's connections to PostgreSQL were half open.
type stall struct {
	interval
	host string
}

type checkpointSample struct {
	at        time.Time
	lsn       pglogrepl.LSN
	walsender uint32
}

// checkpointAge is how long after confirming an LSN a relay must have stored it durably in
// walrelay_state. The relay writes there once a second, with an asynchronous commit.
const checkpointAge = 3 * time.Second

// openGap records that a fault will make the slot unusable for d. Call it before the fault, while
// the slot's confirmed LSN can still be read.
func (w *world) openGap(d time.Duration) {
	slot, _ := w.slotState()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.gaps = append(w.gaps, gap{interval: lasting(d + sampleInterval), open: true, after: slot.ConfirmedFlushLSN, initial: !w.streamed})
}

func (w *world) inGap() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.gaps, func(g gap) bool { return g.open })
}

// slotHealthy reports whether a relay can stream without reading the table first.
func (w *world) slotHealthy() bool {
	slot, ok := w.slotState()
	return ok && slot.InvalidationReason == "" && slot.RetainedWAL < int64(w.plan.Setup.maxRetained()) && w.pg.Published() &&
		(!w.plan.Setup.State || w.storedPhase() == "streaming")
}

// sampleSlot ends the open gaps if a relay streams from a healthy slot. It also records confirmed
// LSNs that are old enough for the relay to have stored them durably.
func (w *world) sampleSlot(streaming bool) {
	slot, _ := w.slotState()
	streaming = streaming && slot.ActivePID != 0
	healthy, now := streaming && w.slotHealthy() && !w.mayPoll(), time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.streamed = w.streamed || streaming
	for i := range w.gaps {
		if g := &w.gaps[i]; g.open && healthy && now.After(g.to) {
			g.open, g.to = false, now
		}
	}
	if c := w.candidate; streaming && c.walsender == slot.ActivePID && c.at.After(w.blocked) {
		if now.Sub(c.at) < checkpointAge {
			return
		}
		w.checkpoints = append(w.checkpoints, checkpointSample{at: now, lsn: c.lsn})
	}
	w.candidate = checkpointSample{now, slot.ConfirmedFlushLSN, slot.ActivePID}
}

// blockWrites records that relays may be unable to store their progress for d.
func (w *world) blockWrites(d time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if until := time.Now().Add(d); until.After(w.blocked) {
		w.blocked = until
	}
}

// rollBack runs a failover or restore and records what it lost.
func (w *world) rollBack(replace func()) {
	_, before := w.pg.LSN()
	replace()
	_, after := w.pg.LSN()
	slot, hasSlot := w.slotState()
	lost := rollback{at: time.Now(), unsettled: make(map[outbox.EventID]bool)}
	for _, e := range w.eventsOf(w.pg.Txns()) {
		if own, _ := w.pg.Slot(w.slotOf(e.row)); e.txn.End > own.ConfirmedFlushLSN {
			continue
		}
		st, ok := w.pg.Row(e.row.ID)
		if ok && st.Row.EventID == e.row.EventID && st.Marked.IsZero() || e.fate.Removed && e.fate.DeadLettered {
			lost.unsettled[e.row.EventID] = true
		}
	}
	for _, l := range w.pg.DeadLetters() {
		delete(lost.unsettled, l.EventID)
	}
	disrupted, phase := !w.slotHealthy() || w.inGap(), w.storedPhase()
	unrecorded := w.plan.Setup.State && !w.pg.HasSlotRecord()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lostSlotRecord = w.lostSlotRecord || unrecorded
	if disrupted {
		initial := !hasSlot && phase != "streaming" // the server went back to before the slot was created
		w.gaps = append(w.gaps, gap{interval: lasting(sampleInterval), open: true, after: slot.ConfirmedFlushLSN, initial: initial})
	}
	if after < before {
		w.rollbacks = append(w.rollbacks, lost)
	}
	w.backups, w.recent = nil, nil
}

// rollbacksIn counts the failovers and restores that lost WAL in the interval.
func (t *timeline) rollbacksIn(from, to time.Time) int {
	n := 0
	for _, r := range t.rollbacks {
		if !r.at.Before(from) && !r.at.After(to) {
			n++
		}
	}
	return n
}

// unsettledByRollback reports whether a failover or restore lost the event's row update or dead
// letter, but left the slot past the event.
func (t *timeline) unsettledByRollback(e *expected) bool {
	return slices.ContainsFunc(t.rollbacks, func(r rollback) bool { return r.unsettled[e.row.EventID] })
}

// contains reports whether the event was unconfirmed when the gap opened or committed during it.
func (g gap) contains(e *expected) bool {
	return e.txn.End > g.after && (g.open || !e.txn.CommitTime.After(g.to))
}
