package simulation

import (
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// checkDelivery verifies that every committed event is on Kafka, unless the operator has discarded it.
func (w *world) checkDelivery(committed []*expected) {
	deletesSeen := w.deletesSeen(committed)
	w.checkSkips(deletesSeen)
	for _, e := range committed {
		w.countLoss(*e)
		switch {
		case e.records > 0:
			if e.fate.Settled.IsZero() && !e.fate.Removed && !e.fate.DeadLettered {
				w.counts.Unsettled++
			}
			w.allowFor(e, unacknowledged.when(e.trace.presumed && !e.trace.resolved))
		case w.allowFor(e, discardedEvent.when(e.trace.discarded)):
		case w.mustBeRecovered(e):
			w.violateAt(0, Delivered, "walrelay slot recover has not recovered %v", e)
		case w.allowFor(e, w.awaitsScan(e)):
		case w.allowFor(e, w.irrecoverable(e)):
			w.checkReported(e, deletesSeen[w.slotOf(e.row)])
		case w.isPoison(e.row.EventID):
			w.violateAt(0, NothingDropped, "a poison row was skipped silently: %v", e)
		default:
			w.violateAt(0, Delivered, "Kafka does not have %v", e)
		}
	}
}

// countLoss counts the event if an exception allows its loss, whether or not Kafka has it.
func (w *world) countLoss(e expected) {
	count := &w.counts.Lost
	if e.records > 0 || e.trace.discarded {
		count = &w.counts.Losable
		e.records = 0
	}
	if !w.mustBeRecovered(&e) && w.awaitsScan(&e)|w.irrecoverable(&e) != 0 {
		*count++
	}
}

// checkReported verifies that a relay has reported the loss of a missed event, and that the table cannot replace the WAL.
func (w *world) checkReported(e *expected, deletesSeen time.Time) {
	got := w.log.report(e.txn.Final)
	s := w.plan.Setup
	if got == reportedIncomplete {
		return
	}

	knows := s.After == checkpoint.Keep && !(s.LeavesKeep && e.fate.Removed) || precedes(deletesSeen, e.txn.CommitTime)
	applying := deletesUnknown.when(got == reportedGap && !knows) | unverifiedRange.when(got != unreported && e.marks.undone) |
		unreportedPolls.when(w.endedPolling && w.awaitsStream(e)) | unrecordedSlot.when(w.unrecorded(e) && (s.State || w.log.warnedOfGaps()))
	if !w.allowFor(e, applying) {
		w.violateAt(0, Delivered, "the log has %v for the lost %v", got, e)
	}
}

// awaitsStream reports whether no relay has streamed past the event, and thus had the chance to report its loss.
func (w *world) awaitsStream(e *expected) bool {
	slot, exists := w.pg.Slot(w.slotOf(e.row))
	return exists && slot.ConfirmedFlushLSN < e.txn.End || slices.ContainsFunc(w.gaps, func(g gap) bool { return g.open && e.within(g) })
}

// unrecorded reports whether walrelay_state had no record of the slot that has missed the event.
func (w *world) unrecorded(e *expected) bool {
	return !w.held(e) && !e.commit.recorded || e.marks.unrecorded || w.inUnrecordedGap(e)
}

// passesForKept reports whether a relay that leaves keep cannot tell a missed event from one that predates its first start.
func (w *world) passesForKept(e *expected) bool {
	return w.plan.Setup.LeavesKeep && len(e.trace.attempts) == 0 && w.unrecorded(e) && w.missed(e) != 0
}

// deletesSeen returns, by slot, when walrelay_state must have shown for good that the application deletes rows: one
// stream has published such a row, and confirmed it durably. A relay with keep never looks for the row, so it cannot know.
func (w *world) deletesSeen(committed []*expected) map[string]time.Time {
	seen := make(map[string]time.Time)
	for _, e := range committed {
		if !e.row.Deleted || e.records == 0 || e.fate.DeadLettered || !seen[w.slotOf(e.row)].IsZero() || w.rolledBackSince(e.txn.CommitTime) {
			continue
		}
		if !slices.ContainsFunc(e.trace.attempts, func(a *attempt) bool { return a.process.after != checkpoint.Keep }) {
			continue
		}

		i := slices.IndexFunc(w.checkpoints, func(c checkpointSample) bool { return c.walsender == e.commit.walsender && c.lsn >= e.txn.End })
		if i >= 0 && w.plan.Setup.State {
			seen[w.slotOf(e.row)] = w.checkpoints[i].at
		}
	}
	return seen
}

// mayStayPending reports whether only the reconciliation scan would find the event, and RELAY_SWEEP_INTERVAL disables
// that scan. The guarantees require it.
func (w *world) mayStayPending(e *expected) bool {
	return w.plan.Setup.Sweep == 0 && (e.marks.beforeSlot || !e.fate.Streamed && w.inUnrecordedGap(e))
}

// awaitsScan returns the allowance under which Kafka may lack an event whose row is still pending.
func (w *world) awaitsScan(e *expected) allowances {
	return lateWithoutScan.when(w.mayStayPending(e) && !w.walOnly(e) && e.fate.Settled.IsZero())
}

func (w *world) inUnrecordedGap(e *expected) bool {
	return slices.ContainsFunc(w.gaps, func(g gap) bool { return g.unrecorded && e.within(g) })
}

// lostCommit returns the allowances under which Kafka may have a record of a transaction that PostgreSQL no longer has.
// A crash loses only unflushed commits, which can be polled but are never streamed.
func (w *world) lostCommit(r record) allowances {
	crashed := len(w.history.Restarts.Between(r.txn.CommitTime, r.txn.CommitTime.Add(asyncFlush))) > 0
	return commitRolledBack.when(w.rolledBackSince(r.txn.CommitTime)) | commitUnflushed.when(crashed && !r.attempt.streamed)
}

// checkLossReports verifies that each row which a pooled table reports as lost was an event that the
// application deleted and that the process never read. Ids can recur after a failover or restore.
func (w *world) checkLossReports(byID map[outbox.EventID]*expected) {
	for _, report := range w.log.deletedRows() {
		id := w.pg.RowNumber(report.row)
		lost := false
		for _, e := range byID {
			read := slices.ContainsFunc(e.trace.attempts, func(a *attempt) bool { return a.process.n == report.process && a.read.Before(report.at) })
			lost = lost || e.row.ID == id && (e.fate.Removed || e.fate.Returned || e.lost) && !read
		}
		if !lost {
			w.violateAt(report.at.Sub(w.began), Faithful, "relay %d reports that the event of row %s is lost, but it is not", report.process, report.row)
		}
	}
}
