package replication

import (
	"context"
	"strconv"

	"walrelay/checkpoint"
	"walrelay/outbox"
)

// This file distinguishes events that have the same row id because the id sequence was restarted. A
// generation is the period between two restarts. It matters only if an integer is all that
// identifies a row; see checkpoint.Generation.

// observeGeneration reads the current generation, which applies to the rows streamed from now on.
func (x *session) observeGeneration(ctx context.Context) error {
	if !x.info.Model.ReusableIDs() {
		return nil
	}
	now, err := x.outbox.ReadIDGeneration(ctx, x.sql, x.info, x.outbox.Names.Slot())
	switch last := x.generation.Load(); {
	case err != nil:
		return err
	case now.SQL != x.info.IDGeneration.SQL: // the id column now uses a different sequence
		return errColumnsChanged
	case last == nil || last.Value != now.Value:
		x.generation.Store(&now)
	}
	return nil
}

// rowOf returns the identity of an event of the current transaction.
func (x *session) rowOf(ev *outbox.Event) checkpoint.Row {
	row := checkpoint.RowOf(ev)
	if g := x.generation.Load(); g != nil {
		return row.WithOrigin(g.At(x.txn.begin.FinalLSN), x.txn.begin.XID)
	}
	return row
}

// recentIDs is a direct-mapped cache of streamed row ids. With consecutive ids it holds the last
// recentIDCount of them.
type recentIDs struct {
	entries []recentID
	warned  bool
}

type recentID struct {
	id         int64
	generation checkpoint.Generation
	used       bool
}

const recentIDCount = 1 << 15

// warnIfReused logs, once per session, an id that the stream delivers twice in one generation. Both
// events are published, but statements that address a row by its id can reach the wrong one.
func (x *session) warnIfReused(row checkpoint.Row) {
	r := &x.recentIDs
	id, err := strconv.ParseInt(row.ID(), 10, 64)
	if err != nil || r.warned {
		return
	}
	if r.entries == nil {
		r.entries = make([]recentID, recentIDCount)
	}
	entry, now := &r.entries[uint64(id)%recentIDCount], recentID{id, row.Generation(), true}
	if r.warned = *entry == now; r.warned {
		_, remedy := x.outbox.AdviseIdentity(x.info)
		x.log.Warn("a row id was reused: if one of its events is dead-lettered or polled, it can be mistaken for the other and lost",
			"row", row.ID(), "lsn", x.txn.begin.FinalLSN.String(), "remedy", remedy)
	}
	*entry = now
}

// asPolled returns the identity that the row would have if it had been polled. Polling does not
// know the inserting transaction, so that part is cleared.
func asPolled(row checkpoint.Row) checkpoint.Row { return row.WithOrigin(row.Generation(), 0) }

// listKey returns the map key of a published row. If ids can be reused, a streamed row is keyed by
// id and transaction. Its id generation would not do: one session may know it and the next not.
func listKey(row checkpoint.Row, xid uint32, reusableIDs bool) checkpoint.Row {
	if reusableIDs && xid != 0 {
		return row.WithOrigin(0, xid)
	}
	return row
}
