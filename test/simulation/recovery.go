package simulation

import (
	"fmt"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/polling"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// maxStall is how long relays may publish nothing new after the last fault. The slowest recovery is
// the scan for pending rows that the stream missed, which takes two passes a minute apart.
const maxStall = 3 * time.Minute

// awaitRecovery waits until the relays have no work left. It reports a violation if they stall.
func (w *world) awaitRecovery() {
	var optional []*expected
	if w.plan.Setup.Sweep == 0 {
		events := w.eventsOf(w.pg.Txns())
		w.mu.Lock()
		optional = slices.DeleteFunc(events, func(e *expected) bool { return !w.mayStayPending(e) && !e.marks.reset })
		w.mu.Unlock()
	}
	var deadline time.Time
	for done, pause := -1, sampleInterval; ; pause = min(2*pause, 2*time.Second) {
		remaining := w.remainingWork(optional)
		if remaining == "" {
			return
		}
		if time.Now().After(deadline) {
			n := w.ledger.countResolved() - w.pg.Unmarked()
			if !deadline.IsZero() && n <= done {
				w.violate(Progress, "no progress for %v after the last fault: %s", maxStall, remaining)
				return
			}
			deadline, done = time.Now().Add(maxStall), n
		}
		w.watchUntil(time.Now().Add(pause))
	}
}

// remainingWork describes what the relays have yet to do. The optional rows may stay pending, unless the leader
// only polls.
func (w *world) remainingWork(optional []*expected) string {
	pending := w.pg.Unmarked()
	if w.onlyPolls() {
		optional = nil
	}
	for _, e := range optional {
		if st, ok := w.pg.Row(e.row.ID); ok && st.Row.EventID == e.row.EventID && st.Marked.IsZero() {
			pending--
		}
	}
	if w.allMark() && w.storesKeep() {
		return "the change from keep is not complete"
	}
	if pending > 0 && (w.plan.Setup.After != checkpoint.Keep || w.allMark()) {
		return fmt.Sprintf("%d rows are pending", pending)
	}
	letters := w.pg.DeadLetters()
	if w.anyProcess(func(p *process) bool { return p.settings.halts() }) { // it never writes to that table, so the request stays
		letters = slices.DeleteFunc(letters, func(l pgfake.DeadLetter) bool { return l.Request == "discard" })
	}
	if n := len(letters); n > 0 {
		return fmt.Sprintf("%d rows are dead-lettered", n)
	}
	if _, n := w.pg.Copies(); n > 0 && w.plan.Setup.Copies {
		return fmt.Sprintf("%d dead letters are not on the dead-letter topic", n)
	}
	if w.onlyPolls() {
		return ""
	}
	slot, ok := w.slotState()
	if !ok {
		return "there is no slot"
	}
	if w.hasState() && w.storedPhase() != "streaming" || slot.ActivePID == 0 {
		return "no relay streams"
	}
	// A shard stores each LSN before it confirms it, which gives the other shards new WAL to confirm.
	// They must therefore reach the end that the WAL had when all other work was done.
	if w.finalLSN == 0 || w.plan.Setup.Shards < 2 {
		_, w.finalLSN = w.pg.LSN()
	}
	if slot.ConfirmedFlushLSN < w.finalLSN {
		return fmt.Sprintf("the slot has confirmed %s and the WAL ends at %s", slot.ConfirmedFlushLSN, w.finalLSN)
	}
	return ""
}

// onlyPolls reports whether the leader uses no slot.
func (w *world) onlyPolls() bool {
	return w.anyProcess(func(p *process) bool {
		return p.mode == relay.Polling && p.relay.Status().Phase == string(polling.PhasePolling)
	})
}

// mayPoll reports whether a running relay, leader or standby, would poll as the leader.
func (w *world) mayPoll() bool {
	return w.anyProcess(func(p *process) bool { return p.polling.Load() })
}

func (w *world) anyProcess(match func(*process) bool) bool {
	return slices.ContainsFunc(w.replicas, func(r *replica) bool {
		p := r.process()
		return p != nil && match(p)
	})
}

// within runs f and reports whether it returned in time. If not, f keeps running.
func within(d time.Duration, f func()) bool {
	done := make(chan struct{})
	go func() { f(); close(done) }()
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-done:
		return true
	case <-t.C:
		return false
	}
}
