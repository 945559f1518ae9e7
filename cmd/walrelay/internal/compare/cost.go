package compare

import (
	"context"
	"fmt"
	"time"

	"walrelay/internal/timing"
)

// Cost is the database work per event. Transactions and WAL include other clients' activity.
type Cost struct {
	Transactions float64 `json:"transactions_per_event"`
	Updated      float64 `json:"tuples_updated_per_event"`
	Dead         float64 `json:"dead_tuples_per_event"`
	WAL          float64 `json:"wal_bytes_per_event"`
}

// counters is a snapshot of PostgreSQL's cumulative statistics. Backends flush theirs at most once
// a second and on exit, so snapshots are taken before the relay starts and after it has stopped.
type counters struct{ transactions, updated, dead int64 }

func (m *measurement) count(ctx context.Context) (c counters, err error) {
	// Count updates and deletes, because a vacuum could reset n_dead_tup.
	err = m.setup.conn.QueryRow(ctx, `SELECT (SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = current_database()),
		coalesce(sum(n_tup_upd), 0)::bigint, coalesce(sum(n_tup_upd + n_tup_del), 0)::bigint
		FROM pg_stat_user_tables WHERE schemaname = $1 AND relname = $2`, m.table.Schema, m.table.Name).
		Scan(&c.transactions, &c.updated, &c.dead)
	if err != nil {
		return c, fmt.Errorf("read the server's counters: %w", err)
	}
	return c, nil
}

// statsFlushTime is how long exiting backends get to flush their statistics.
const statsFlushTime = 500 * time.Millisecond

// costSince returns the increase of the counters per event.
func (m *measurement) costSince(ctx context.Context, before counters) (Cost, error) {
	if err := timing.Sleep(ctx, statsFlushTime); err != nil {
		return Cost{}, err
	}

	after, err := m.count(ctx)
	events := float64(max(1, m.journal.count()))
	return Cost{
		Transactions: float64(after.transactions-before.transactions) / events,
		Updated:      float64(after.updated-before.updated) / events, Dead: float64(after.dead-before.dead) / events,
	}, err
}

// position returns the current WAL insert LSN as a byte offset.
func (m *measurement) position(ctx context.Context) (lsn int64, err error) {
	err = m.setup.conn.QueryRow(ctx, `SELECT pg_wal_lsn_diff(pg_current_wal_insert_lsn(), '0/0')::bigint`).Scan(&lsn)
	if err != nil {
		return 0, fmt.Errorf("read the end of the WAL: %w", err)
	}
	return lsn, nil
}
