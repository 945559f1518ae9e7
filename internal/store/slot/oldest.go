package slot

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// OldestInsert returns the lowest id among the transactions with inserts that the inactive slot would deliver
// before an LSN, or 0. It decodes all that WAL, so it has no timeout.
func (m *Manager) OldestInsert(ctx context.Context, conn *pgx.Conn, until pglogrepl.LSN) (xid uint64, err error) {
	var own int64 // follows those transactions, and supplies their epoch
	err = conn.QueryRow(ctx, "SELECT pg_current_xact_id()::text::bigint, set_config('statement_timeout', '0', false)").Scan(&own, nil)
	if err == nil {
		err = asLoginRole(ctx, conn, func() error {
			return conn.QueryRow(ctx, `/* walrelay:oldest-insert */
SELECT coalesce($4::bigint - max(($4::bigint - xid::text::bigint) & 4294967295), 0)
FROM pg_logical_slot_peek_binary_changes($1::text::name, $3::pg_lsn, NULL, 'proto_version', '1', 'publication_names', quote_ident($2))
WHERE get_byte(data, 0) = ascii('I')`, m.Names.Slot(), m.Names.Publication(), until, own).Scan(&xid)
		})
	}
	if err == nil {
		_, err = conn.Exec(ctx, "RESET statement_timeout")
	}
	if err != nil {
		return 0, fmt.Errorf("decode the WAL of slot %q: %w", m.Names.Slot(), err)
	}
	return xid, nil
}
