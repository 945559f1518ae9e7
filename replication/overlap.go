package replication

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/store/state"
	"walrelay/outbox"
)

// cleanupAge is the minimum of OUTBOX_RETENTION. An older row may have been published and purged.
const cleanupAge = time.Hour

// overlap handles the transactions that committed while the relay polled, which the slot replays
// afterwards. Their rows were published from the table and must be skipped, except those that the
// application deleted before a poll saw them.
type overlap struct {
	source *Source
	lookup *lookup

	covered   checkpoint.Covered // those transactions
	snapshot  string             // the pg_snapshot that ended polling
	delivered pglogrepl.LSN      // confirmed LSN in walrelay_state; unlike the slot's, a crash cannot rewind it
	gap       state.Gap          // the last WAL gap when the session started
	reported  bool
}

// wasPolled reports whether to skip a row of a covered transaction. If not, the application counts
// as one that deletes rows.
func (o *overlap) wasPolled(r *streamedRow, txn *decoder.Begin) (bool, error) {
	polled, err := o.check(o.source.Shared.OrderKey(r.event), r.id, r.at, txn)
	if !polled && err == nil {
		o.source.observeDeletes(true)
	}
	return polled, err
}

// check implements wasPolled. A row that is no longer in the table may have been deleted before a
// poll saw it, so it is published even at the risk of a duplicate. In at-least-once the later rows of
// its key are then published again too, so that the key ends on its newest event.
func (o *overlap) check(key []byte, row checkpoint.Row, at outbox.Position, txn *decoder.Begin) (polled bool, err error) {
	s := o.source
	switch {
	case s.polled.isResent(key, at):
		return false, nil
	case txn.FinalLSN < o.delivered:
		return true, nil
	case row.Generation() == checkpoint.UnknownGeneration: // a polled row with this id may have been another event
		s.polled.resend(key, at)
		return false, nil
	}
	found, complete, err := o.findPolled(row, txn.FinalLSN)
	if found || err != nil {
		return found, err
	}
	// retained means that the relay cannot have deleted the row, neither on publishing nor for
	// retention. If the row is absent, the application deleted it, possibly before a poll.
	retained := !s.deletes() && s.clock.since(txn.CommitTime) < cleanupAge
	if row.IsComplete() && (complete || retained || s.WALOnly()) {
		present, err := o.lookup.inTable(row)
		if !present && !s.polled.knowsAllCopies(txn.FinalLSN, o.snapshot) {
			s.polled.resend(key, at)
		}
		return present, err
	}
	// It is unknown whether the row was polled. Skip it, because the application is not known to
	// delete rows, and publishing all such rows would duplicate everything that was polled.
	return true, o.reportGap(txn.FinalLSN)
}

// findPolled searches both records of polled rows, and reports whether either is complete for the
// commit. Each has its own bound: the one in memory exists in every mode but lacks the rows of other
// processes, and the one in walrelay_state has those but is written only in some modes.
func (o *overlap) findPolled(row checkpoint.Row, commit pglogrepl.LSN) (found, complete bool, err error) {
	l := o.lookup
	found, complete = o.source.polled.find(row, commit, o.snapshot)
	if found || !o.source.storesPolledRows(*l.info) {
		return found, complete, nil
	}
	stored := l.polled
	if stored == nil {
		err = l.query(func(ctx context.Context, conn *pgx.Conn) (err error) {
			stored, err = o.source.stateTable.ReadPolled(ctx, conn, commit)
			l.polled = stored
			return err
		})
	}
	if err != nil {
		return false, false, err
	}
	return stored.Contains(row), complete || stored.Covers(commit), nil
}

// reportGap reports the rest of the overlap as a gap, once, merged with any gap that led to polling.
func (o *overlap) reportGap(from pglogrepl.LSN) error {
	if o.reported {
		return nil
	}
	o.reported = true
	g := state.Gap{Cause: causePolled, From: from, To: o.covered.Until}
	if o.gap.Open {
		g.From = min(g.From, o.gap.From)
	}
	return o.lookup.query(func(ctx context.Context, conn *pgx.Conn) error {
		err := o.source.stateTable.WriteGap(ctx, conn, *o.lookup.info, o.source.reportGap(g))
		if errors.Is(err, state.ErrLocked) {
			return nil
		}
		return err
	})
}
