package slotlifecycle

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// cleanupAge is the minimum of OUTBOX_RETENTION. An older row may have been published and purged.
const cleanupAge = time.Hour

// Lookup gives an Overlap access to the database while the stream runs.
type Lookup interface {
	// InTable reports whether the outbox or its dead-letter table has the row.
	InTable(checkpoint.Row) (bool, error)
	// Query calls f with a connection to the session's server.
	Query(f func(context.Context, *pgx.Conn) error) error
}

// Overlap handles the transactions that committed while the relay polled, which the slot replays
// afterwards. Their rows were published from the table and must be skipped, except those that the
// application deleted before a poll saw them. It belongs to the goroutine that reads the stream.
type Overlap struct {
	deps    *delivery.Deps
	clock   *postgres.Clock
	polled  *Polled
	deletes *Deletes
	gaps    *Gaps
	info    table.Info
	lookup  Lookup

	covered   checkpoint.Covered // those transactions
	snapshot  string             // the pg_snapshot that ended polling
	delivered pglogrepl.LSN      // confirmed LSN in walrelay_state; unlike the slot's, a crash cannot rewind it
	gap       state.Gap          // the last WAL gap when the session started
	stored    *state.PolledSet   // nil until findPolled has read it
	reported  bool
}

// Covers reports whether the transaction committed while the relay polled.
func (o *Overlap) Covers(txn *decoder.Begin) bool { return o.covered.Covers(txn.XID, txn.FinalLSN) }

// Until returns an LSN after every covered commit.
func (o *Overlap) Until() pglogrepl.LSN { return o.covered.Until }

// Free releases the memory that was needed to check rows.
func (o *Overlap) Free() { o.stored = nil }

// Confirming discards the record of polled rows if a slot at lsn will not replay them. Any goroutine may
// call it.
func (o *Overlap) Confirming(lsn pglogrepl.LSN) {
	if lsn >= o.covered.Until {
		o.polled.stop()
	}
}

// StopResending stops publishing polled rows a second time. Call it, from any goroutine, if such a row may
// have needed a dead letter. None can be written for a settled row, so the session ends, and resending
// the row would end every later session too.
func (o *Overlap) StopResending() { o.polled.stopResending() }

// WasPolled reports whether to skip a row of a covered transaction. If not, the application counts
// as one that deletes rows, unless the row was inserted into a table that has been replaced.
func (o *Overlap) WasPolled(ev *outbox.Event, row checkpoint.Row, at outbox.Position, txn *decoder.Begin, tableOID uint32) (bool, error) {
	polled, err := o.check(o.deps.OrderKey(ev), row, at, txn)
	if !polled && err == nil && tableOID == o.info.TableOID {
		o.deletes.Observe(true)
	}
	return polled, err
}

// check implements WasPolled. A row that is no longer in the table may have been deleted before a
// poll saw it, so it is published even at the risk of a duplicate. In at-least-once the later rows of
// its key are then published again too, so that the key ends on its newest event.
func (o *Overlap) check(key []byte, row checkpoint.Row, at outbox.Position, txn *decoder.Begin) (polled bool, err error) {
	switch {
	case o.polled.isResent(key, at):
		return false, nil
	case txn.FinalLSN < o.delivered:
		return true, nil
	case row.Generation() == checkpoint.UnknownGeneration: // a polled row with this id may have been another event
		o.polled.resend(key, at)
		return false, nil
	}

	found, complete, err := o.findPolled(row, txn.FinalLSN)
	if err != nil || found {
		return found, err
	}

	// retained means that the relay cannot have deleted the row, neither on publishing nor for
	// retention. If the row is absent, the application deleted it, possibly before a poll.
	retained := !o.polled.deletesPublished() && o.clock.Since(txn.CommitTime) < cleanupAge
	if row.IsComplete() && (complete || retained || o.deletes.WALOnly()) {
		present, err := o.lookup.InTable(row)
		if err != nil { // the row may be present, and resend would keep later sessions from looking again
			return false, err
		}
		if !present && !o.polled.knowsAllCopies(txn.FinalLSN, o.snapshot) {
			o.polled.resend(key, at)
		}
		return present, nil
	}

	// It is unknown whether the row was polled. Skip it, because the application is not known to
	// delete rows, and publishing all such rows would duplicate everything that was polled.
	return true, o.reportGap(txn.FinalLSN)
}

// findPolled searches both records of polled rows, and reports whether either is complete for the
// commit. Each has its own bound: the one in memory exists in every mode but lacks the rows of other
// processes, and the one in walrelay_state has those but is written only in some modes.
func (o *Overlap) findPolled(row checkpoint.Row, commit pglogrepl.LSN) (found, complete bool, err error) {
	found, complete = o.polled.find(row, commit, o.snapshot)
	if found || !o.polled.stores(o.info) {
		return found, complete, nil
	}

	stored := o.stored
	if stored == nil {
		err = o.lookup.Query(func(ctx context.Context, conn *pgx.Conn) (err error) {
			stored, err = state.PolledOf(o.deps.Outbox).Read(ctx, conn, commit)
			o.stored = stored
			return err
		})
	}
	if err != nil {
		return false, false, err
	}

	return stored.Contains(row), complete || stored.Covers(commit), nil
}

// reportGap reports the rest of the overlap as a gap, once, merged with any gap that led to polling.
func (o *Overlap) reportGap(from pglogrepl.LSN) error {
	if o.reported {
		return nil
	}

	o.reported = true
	g := state.Gap{Cause: state.CausePolled, From: from, To: o.covered.Until}
	if o.gap.Open {
		g.From = min(g.From, o.gap.From)
	}

	return o.lookup.Query(func(ctx context.Context, conn *pgx.Conn) error {
		return ignoreLocked(state.GapOf(o.deps.Outbox).Write(ctx, conn, o.info, o.gaps.report(g)))
	})
}
