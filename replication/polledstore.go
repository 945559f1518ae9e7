package replication

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/internal/store/state"
	"walrelay/internal/store/table"
)

// If a polled row is no longer in the table, another process cannot tell it from a row that the
// application deleted before a poll saw it. A relay that deletes rows, or delivers exactly once,
// therefore stores polled rows in walrelay_state before it settles them, if the slot will replay them.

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

// claimPolling must precede the first row that a session polls. from is an LSN such that no later commit
// has been published yet, or 0 if none is known. The record of polled rows in memory stays complete
// unless another relay has polled in between, and the stored one unless a poller has omitted rows.
func (s *Source) claimPolling(ctx context.Context, conn *pgx.Conn, tableOID uint32, from pglogrepl.LSN) error {
	return s.stateTable.ClaimPolling(ctx, conn, tableOID, func(last state.Poller) state.Poller {
		if last.Process != s.process {
			s.polled.markIncomplete() // before the write, which may commit although it reports an error
		}
		next := state.Poller{Process: s.process}
		if s.polled.target.Load() != nil {
			next.StoredFrom = earliest(last.StoredFrom, from)
		}
		return next
	})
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
	full := s.polled.markStored(rows)
	if added && !full {
		return nil
	}
	s.polled.target.Store(nil)
	if s.Shared.Guarantee.Transactional() {
		s.Shared.Log.Warn("exactly-once: too many polled rows to record: further ones can be published twice if the application deletes rows", "limit", polledLimit)
	}
	return s.claimPolling(ctx, conn, target.tableOID, 0)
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
