package replication

import (
	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/logonce"
	"walrelay/replication/reread"
	"walrelay/replication/slotlifecycle"
)

// history knows what earlier sessions, polls and operators have done with the rows of the stream.
type history struct {
	env       *env
	resume    *resumeState
	overlap   *slotlifecycle.Overlap
	discarded map[checkpoint.Row]bool
	deletes   *slotlifecycle.Deletes
	lookup    *reread.Lookup
	logged    logonce.Messages

	copied bool // the rows of the current transaction were published from the table
}

// begin precedes the rows of a transaction.
func (h *history) begin(txn *decoder.Begin) {
	h.copied = h.overlap.Covers(txn)
	h.resume.reached(txn.FinalLSN)
}

// isSettled reports whether earlier sessions have settled all rows up to this one.
func (h *history) isSettled(r *streamedRow) bool { return r.at.Before(h.resume.settled) }

// of returns what is known about a row that is an event, and is not settled.
func (h *history) of(r *streamedRow, txn *txn) (f inputs, err error) {
	f.published = h.resume.isPublished(r.ID, r.XID, r.at) || h.env.deps.DeadLetters.Covers(r.ID, r.at, txn.begin.CommitTime)
	f.discarded = h.discarded[r.ID]
	f.deletes = h.env.deletes()

	// If an earlier stream has published and deleted the row, the overlap would blame its absence on the application.
	ownDelete := f.published && f.deletes && !h.deletes.WALOnly()
	if h.copied && !ownDelete {
		f.polled, err = h.overlap.WasPolled(r.Event, r.ID, r.at, &txn.begin, r.Relation)
		// The overlap also knows the rows of the checkpoint record, but only in this process. Skipping one would remove it from the next record.
		f.polled = f.polled && !h.resume.inherits(r.ID, r.XID)
	}
	if err != nil || f.polled || f.published || txn.live {
		return f, err
	}

	f.polled, err = h.wasSentElsewhere(r)
	return f, err
}

// wasSentElsewhere reports whether another publisher has marked the row while the first start waited. A poll would skip
// it too. A row that is gone is published, because the application may have deleted it.
func (h *history) wasSentElsewhere(r *streamedRow) (bool, error) {
	if !h.env.admission.SkipsMarked || !r.ID.IsComplete() || r.Relation != h.env.info.TableOID {
		return false, nil
	}
	if !h.env.info.HasUniqueKeys() { // the mark could be that of an older row with the same id
		return false, nil
	}

	marked, err := h.lookup.IsMarked(r.ID)
	if marked && h.logged.First("marked") {
		h.env.log.Info("skipping the rows that another publisher has marked since the first start", "first_row", r.ID.ID())
	}
	return marked, err
}

// pass records that the stream has replayed a row, and reports whether that belongs on the list of published rows, which outlives
// a failover. A row before the published position may have only a dead letter. At-least-once lists it, and then trusts its list only
// from that position on (see lastStream.resumed). A checkpoint record has no such bound.
func (h *history) pass(r *streamedRow) (staysListed bool) {
	_, listed := h.resume.find(r.ID, r.XID)
	byPosition := r.at.Before(h.resume.published) && !h.env.deps.Guarantee.Transactional()
	h.resume.pass(r.ID, r.XID)
	return listed || byPosition
}
