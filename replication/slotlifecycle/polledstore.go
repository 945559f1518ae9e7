package slotlifecycle

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/postgres"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// If a polled row is no longer in the table, another process cannot tell it from a row that the
// application deleted before a poll saw it. A relay that deletes rows, or delivers exactly once,
// therefore stores polled rows in walrelay_state before it settles them, if the slot will replay them.

// polledTarget holds the arguments for state.PolledStore.Add.
type polledTarget struct {
	tableOID  uint32
	delivered pglogrepl.LSN
}

func (p *Polled) deletesPublished() bool { return p.deps.Outbox.AfterPublish == checkpoint.Delete }

// stores reports whether walrelay_state lists the polled rows that the slot will replay. A reusable id
// would not prove that a row is the one that was polled.
func (p *Polled) stores(info table.Info) bool {
	return (p.deps.Guarantee.Transactional() || p.deletesPublished()) && !info.Model.ReusableIDs()
}

// setTarget enables store for the table, if it applies.
func (p *Polled) setTarget(info table.Info, delivered pglogrepl.LSN) {
	var target *polledTarget
	if p.stores(info) {
		target = &polledTarget{info.TableOID, delivered}
	}
	p.target.Store(target)
}

// claim stores this process as the last leader, with the LSN from which walrelay_state lists every polled
// row, or with 0 if this relay does not store them. It must precede the first row that a session polls.
// from is an LSN such that no later commit has been published yet, or 0 if none is known.
func (p *Polled) claim(ctx context.Context, conn *pgx.Conn, tableOID uint32, from pglogrepl.LSN) error {
	return p.leadership.Claim(ctx, conn, tableOID, func(last state.LastLeader) pglogrepl.LSN {
		p.observeLeader(last)
		if p.target.Load() == nil {
			return 0
		}
		return earliest(last.StoredFrom, from)
	})
}

// ClaimLead is the claim of a session that streams. It polls no row, so the stored record of polled rows stays complete.
// If the claim is locked, the stream starts without it, and the next session begins a new delivery.Term.
func (s *Start) ClaimLead(ctx context.Context) error {
	err := s.polled.leadership.Claim(ctx, s.sql, s.info.TableOID, func(last state.LastLeader) pglogrepl.LSN {
		s.polled.observeLeader(last)
		return last.StoredFrom
	})
	if postgres.IsLockTimeout(err) {
		return nil
	}
	return err
}

// observeLeader marks the record of polled rows in memory as incomplete if the last leader was another process, which may have
// polled further rows. It must precede the write that replaces last, because that write may commit although it reports an error.
func (p *Polled) observeLeader(last state.LastLeader) {
	if last.Process != p.leadership.Process() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.from = 0
	}
}

// store records published rows that are about to be settled outside the stream. It requires walrelay_state.
func (p *Polled) store(ctx context.Context, conn *pgx.Conn, published []checkpoint.Pending) error {
	target := p.target.Load()
	if target == nil {
		return nil
	}

	rows := p.unstored(published)
	if len(rows) == 0 {
		return nil
	}

	added, err := state.PolledOf(p.deps.Outbox).Add(ctx, conn, target.tableOID, rows, target.delivered)
	if err != nil {
		return err
	}

	full := p.markStored(rows)
	if added && !full {
		return nil
	}

	p.target.Store(nil)
	if p.deps.Guarantee.Transactional() {
		p.deps.Log.Warn("exactly-once: too many polled rows to record: further ones can be published twice if the application deletes rows", "limit", polledLimit)
	}

	return p.claim(ctx, conn, target.tableOID, 0)
}

// unstored omits dead letters, which are not on Kafka, and locked rows that are being retried.
func (p *Polled) unstored(published []checkpoint.Pending) (rows []checkpoint.Row) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, r := range published {
		if p.stored != nil && !r.DeadLettered && !p.stored[r.Row] {
			rows = append(rows, r.Row)
		}
	}
	return rows
}

func (p *Polled) markStored(rows []checkpoint.Row) (full bool) {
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
