package replication

import (
	"context"
	"log/slog"
	"strconv"
	"sync/atomic"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/delivery"
	"walrelay/internal/logonce"
	"walrelay/outbox"
	"walrelay/postgres/table"
)

// reusedIDs distinguishes events that have the same row id because the id sequence was restarted. A
// generation is the period between two restarts; see checkpoint.Generation. A session has none
// unless an integer is all that identifies a row.
type reusedIDs struct {
	outbox *table.Outbox
	info   *table.Info
	log    *slog.Logger

	generation atomic.Pointer[table.IDGeneration] // written by the settle goroutine

	// recent is a direct-mapped cache of streamed ids, and belongs to the stream goroutine. With
	// consecutive ids it holds the last recentIDCount of them.
	recent []recentID
	logged logonce.Messages
}

type recentID struct {
	id         int64
	generation checkpoint.Generation
	used       bool
}

const recentIDCount = 1 << 15

// observe reads the current generation, which applies to the rows streamed from now on.
func (r *reusedIDs) observe(ctx context.Context, conn *pgx.Conn) error {
	if r == nil {
		return nil
	}

	now, err := r.outbox.ReadIDGeneration(ctx, conn, *r.info, r.outbox.Names.Slot())
	last := r.generation.Load()
	switch {
	case err != nil:
		return err
	case now.SQL != r.info.IDGeneration.SQL: // the id column now uses a different sequence
		return delivery.ErrColumnsChanged
	case last == nil || last.Value != now.Value:
		r.generation.Store(&now)
	}

	return nil
}

// rowOf returns the identity of an event of the transaction.
func (r *reusedIDs) rowOf(ev *outbox.Event, txn *decoder.Begin) checkpoint.Row {
	if r == nil {
		return checkpoint.RowOf(ev)
	}
	return checkpoint.RowOf(ev).WithOrigin(r.generation.Load().At(txn.FinalLSN), txn.XID)
}

// warnIfReused logs, once per session, an id that the stream delivers twice in one generation. Both
// events are published, but statements that address a row by its id can reach the wrong one.
func (r *reusedIDs) warnIfReused(row checkpoint.Row, commit pglogrepl.LSN) {
	id, err := strconv.ParseInt(row.ID(), 10, 64)
	if err != nil {
		return
	}
	if r.recent == nil {
		r.recent = make([]recentID, recentIDCount)
	}

	entry := &r.recent[uint64(id)%recentIDCount]
	now := recentID{id, row.Generation(), true}
	if *entry == now && r.logged.First("reused") {
		_, remedy := r.outbox.AdviseIdentity(*r.info)
		r.log.Warn("a row id was reused: if one of its events is dead-lettered or polled, it can be mistaken for the other and lost",
			"row", row.ID(), "lsn", commit.String(), "remedy", remedy)
	}

	*entry = now
}

// listKey returns the map key of a published row. If ids can be reused, a streamed row is keyed by
// id and transaction. Its id generation would not do: one session may know it and the next not.
func listKey(row checkpoint.Row, xid uint32, reusableIDs bool) checkpoint.Row {
	if reusableIDs && xid != 0 {
		return row.WithOrigin(0, xid)
	}
	return row
}
