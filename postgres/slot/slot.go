// Package slot owns the replication slot and the publication: their names, state, validation and
// creation. Apply is the only function that drops or advances a slot. Users may not rely on this package.
package slot

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Slot describes a row of pg_replication_slots.
type Slot struct {
	Name     string `json:"name"`
	Plugin   string `json:"plugin"`   // "physical" for a physical slot
	Database string `json:"database"` // empty for a physical slot

	RetainedBytes      uint64 `json:"kept_bytes"`   // WAL since restart_lsn
	LagBytes           uint64 `json:"behind_bytes"` // WAL that the reader has not confirmed
	Status             string `json:"wal_status"`   // reserved, extended, unreserved or lost
	InvalidationReason string `json:"why,omitempty"`

	PID    int32  `json:"pid,omitempty"` // of the walsender; 0 if the slot is inactive
	Reader string `json:"reader,omitempty"`

	Confirmed pglogrepl.LSN `json:"-"`
}

// currentLSNSQL is the end of the WAL. Not every server can evaluate it; see postgres.DecodesSQL.
const currentLSNSQL = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END"

// List returns all slots of the server, in descending order of retained WAL.
func List(ctx context.Context, conn *pgx.Conn) ([]Slot, error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:slots */
SELECT s.slot_name::text, coalesce(s.plugin::text, 'physical'), coalesce(s.database::text, ''),
       coalesce(greatest(pg_wal_lsn_diff(w.at, s.restart_lsn), 0), 0)::bigint,
       coalesce(greatest(pg_wal_lsn_diff(w.at, coalesce(s.confirmed_flush_lsn, s.restart_lsn)), 0), 0)::bigint,
       coalesce(s.wal_status, CASE WHEN s.restart_lsn IS NULL THEN 'unused' ELSE '' END),
       coalesce(to_jsonb(s)->>'invalidation_reason', ''), coalesce(s.active_pid, 0),
       coalesce(r.application_name || coalesce(' at ' || host(r.client_addr), CASE r.client_port WHEN -1 THEN ' at a socket' ELSE '' END), ''),
       coalesce(s.confirmed_flush_lsn, '0/0')
FROM (SELECT CASE WHEN EXISTS (SELECT FROM pg_replication_slots) THEN `+currentLSNSQL+` END AS at) w, pg_replication_slots s
LEFT JOIN pg_stat_replication r ON r.pid = s.active_pid ORDER BY 4 DESC, 1`)

	all, err := postgres.Collect(rows, pgx.RowToStructByPos[Slot])
	if err != nil {
		return nil, fmt.Errorf("list the slots: %w", err)
	}

	return all, nil
}

// Find returns the named slot.
func Find(ctx context.Context, conn *pgx.Conn, name string) (s Slot, found bool, err error) {
	all, err := List(ctx, conn)
	for _, s := range all {
		if s.Name == name {
			return s, true, err
		}
	}
	return Slot{}, false, err
}
