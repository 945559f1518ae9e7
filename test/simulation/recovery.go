package simulation

import (
	"fmt"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/postgres/shard"
	"walrelay/relay"
	"walrelay/test/pgfake"
)

// maxStall is how long relays may publish nothing new after the last fault. The slowest recovery is
// the scan for pending rows that the stream missed, which takes two passes a minute apart.
const maxStall = 3 * time.Minute

// stallLimit adds a scan for a standby if the stream has missed rows. If the standby takes over when the leader restarts
// to publish them, it must find them again.
func (w *world) stallLimit() time.Duration {
	if w.plan.Setup.Relays == 1 || !slices.ContainsFunc(w.eventsOf(w.pg.Txns()), (*expected).needsScan) {
		return maxStall
	}
	return maxStall + time.Duration(w.plan.Setup.Relays-1)*2*w.plan.Setup.Sweep
}

// needsScan reports whether the event's row may be pending although no stream will deliver it.
func (e *expected) needsScan() bool {
	return !e.fate.Streamed || e.fate.Returned || e.marks.beforeSlot || e.marks.undone || e.marks.forgottenBy&forgottenByReset != 0
}

// awaitRecovery waits until the relays have no work left. It reports a violation if they stall.
func (w *world) awaitRecovery() {
	optional := w.optionalRows()
	var deadline time.Time
	for done, pause := -1, sampleInterval; ; pause = min(2*pause, 2*time.Second) {
		remaining, needed := w.remainingTableWork(optional)
		if remaining == "" {
			remaining = w.remainingSlotWork()
		}
		if remaining == "" {
			for ; needed != 0; needed = needed.rest() {
				w.allow(needed)
			}
			return
		}
		if time.Now().After(deadline) {
			n := w.ledger.countResolved() + w.ledger.countCopied() - w.pg.Unmarked()
			if !deadline.IsZero() && n <= done {
				w.violate(Progress, "no progress for %v after the last fault: %s", w.stallLimit(), remaining)
				return
			}
			deadline = time.Now().Add(w.stallLimit())
			done = n
		}
		w.watchUntil(time.Now().Add(pause))
	}
}

// optionalRows returns the events whose rows only the reconciliation scan would find, if that scan is disabled.
func (w *world) optionalRows() []*expected {
	if w.plan.Setup.Sweep != 0 {
		return nil
	}
	events := w.eventsOf(w.pg.Txns())
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(events, func(e *expected) bool { return !w.mayStayPending(e) && e.marks.forgottenBy&forgottenByReset == 0 })
}

// remainingTableWork describes what the relays have yet to do in the outbox and the dead-letter table, except under the
// returned allowances. The optional rows may stay pending, unless the leader only polls.
func (w *world) remainingTableWork(optional []*expected) (remaining string, needed allowances) {
	if w.allMark() && w.storesKeep() {
		return "the change from keep is not complete", 0
	}
	if pending := w.pg.Unmarked(); pending > 0 && (w.plan.Setup.After != checkpoint.Keep || w.allMark()) {
		if w.onlyPolls() {
			optional = nil
		}

		for _, e := range optional {
			if st, ok := w.pg.Row(e.row.ID); ok && st.Row.EventID == e.row.EventID && st.Marked.IsZero() {
				pending--
			}
		}
		if pending > 0 {
			return fmt.Sprintf("%d rows are pending", pending), 0
		}
		needed |= pendingWithoutScan
	}
	if deadLetters := w.pg.DeadLetters(); len(deadLetters) > 0 {
		halts := w.anyProcess(func(p *process) bool { return p.settings.halts() })
		if !halts || slices.ContainsFunc(deadLetters, func(l pgfake.DeadLetter) bool { return l.Request != "discard" }) {
			return fmt.Sprintf("%d rows are dead-lettered", len(deadLetters)), 0
		}
		needed |= discardWhileHalted
	}
	if _, n := w.pg.Copies(); n > 0 && w.plan.Setup.Copies {
		return fmt.Sprintf("%d dead letters are not on the dead-letter topic", n), 0
	}
	return "", needed
}

// remainingSlotWork describes what the relays have yet to do with their slots.
func (w *world) remainingSlotWork() string {
	if w.onlyPolls() {
		return ""
	}

	slot, ok := w.slotState()
	if !ok {
		return "there is no slot"
	}
	if w.hasState() && w.storedPhase() != "streaming" || !slot.Streaming {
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

// onlyPolls reports whether a leader has RELAY_MODE=polling, and has begun to poll.
func (w *world) onlyPolls() bool {
	return slices.ContainsFunc(w.shards(), func(id shard.ID) bool {
		leader := w.lockHolderOf(id)
		return leader != nil && w.pg.History().Polls.Include(leader.Process()) &&
			w.anyProcess(func(p *process) bool { return p.host == leader.Process() && p.mode == relay.Polling })
	})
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
