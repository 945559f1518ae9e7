package replication

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/table"
)

// Once a polled row is settled, the exactly-once checkpoint no longer lists it. If it is also
// deleted, another process could not tell it from a row that no poll saw. Exactly-once therefore
// stores polled rows in walrelay_state before it settles them, if the slot will replay them.

// polledTarget holds the arguments for state.Table.AddPolled.
type polledTarget struct {
	tableOID  uint32
	delivered pglogrepl.LSN
}

// targetPolled enables StorePolled for the table, if it applies.
func (s *Source) targetPolled(v table.Info, delivered pglogrepl.LSN) {
	var target *polledTarget
	if s.storesPolledRows(v) {
		target = &polledTarget{v.TableOID, delivered}
	}
	s.polled.target.Store(target)
}

// StorePolled records published rows that are about to be settled outside the stream.
func (s *Source) StorePolled(ctx context.Context, conn *pgx.Conn, published []checkpoint.Pending) error {
	target := s.polled.target.Load()
	if target == nil || s.Stateless() {
		return nil
	}
	rows := s.polled.unstored(published)
	if len(rows) == 0 {
		return nil
	}
	added, err := s.stateTable.AddPolled(ctx, conn, target.tableOID, rows, target.delivered)
	if err != nil {
		return err
	}
	if full := s.polled.markStored(rows); (full || !added) && s.polled.target.Swap(nil) != nil {
		s.Shared.Log.Warn("exactly-once: too many polled rows to record: further ones can be published twice if the application deletes rows", "limit", polledLimit)
	}
	return nil
}

// unstored omits dead letters, which are not on Kafka, and locked rows that are being retried.
func (p *polledRows) unstored(published []checkpoint.Pending) (rows []checkpoint.Row) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range published {
		if p.stored != nil && !r.Parked && !p.stored[r.Row] {
			rows = append(rows, r.Row)
		}
	}
	return rows
}

func (p *polledRows) markStored(rows []checkpoint.Row) (full bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stored == nil { // the slot was dropped meanwhile
		return false
	}
	for _, row := range rows {
		p.stored[row] = true
	}
	return len(p.stored) >= polledLimit
}

// storedAsPolled reports whether any process has passed the row to StorePolled.
func (x *session) storedAsPolled(row checkpoint.Row) (bool, error) {
	if !x.source.storesPolledRows(x.info) {
		return false, nil
	}
	if x.lookup.polled != nil {
		return x.lookup.polled.Contains(row), nil
	}
	var found bool
	err := x.query(func(ctx context.Context, conn *pgx.Conn) (err error) {
		x.lookup.polled, err = x.source.stateTable.ReadPolled(ctx, conn, x.txn.begin.FinalLSN)
		found = err == nil && x.lookup.polled.Contains(row)
		return err
	})
	return found, err
}
