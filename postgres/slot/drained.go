package slot

import (
	"context"
	"fmt"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// These limit IsDrained to a few seconds of decoding.
const (
	maxPeekBytes    = 256 << 20
	maxPeekMessages = 100_000 // PostgreSQL 14 also sends empty transactions
)

// IsDrained reports whether an inactive slot is known to hold no insert of the publication. Decoding
// uses the catalogs as they were, so it also finds the rows of a dropped table. contended is true if
// another session is reading the slot or has dropped it.
func IsDrained(ctx context.Context, conn *pgx.Conn, name, publication string) (drained, contended bool) {
	sql := fmt.Sprintf(`/* walrelay:slot-drained */
SELECT CASE WHEN (SELECT pg_current_wal_lsn() - restart_lsn FROM pg_replication_slots WHERE slot_name = $1) > %d THEN false ELSE
  (SELECT count(*) < %[2]d AND count(*) FILTER (WHERE get_byte(data, 0) = ascii('I')) = 0
   FROM pg_logical_slot_peek_binary_changes($1, NULL, %[2]d, 'proto_version', '1', 'publication_names', quote_ident($2))) END`,
		maxPeekBytes, maxPeekMessages)
	err := asLoginRole(ctx, conn, func() error { return conn.QueryRow(ctx, sql, name, publication).Scan(&drained) })
	if postgres.HasCode(err, pgerrcode.UndefinedObject) { // either the slot or, at its position, the publication does not exist
		_ = conn.QueryRow(ctx, "/* walrelay:slot-gone */ SELECT NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)", name).Scan(&contended)
	}
	return err == nil && drained, contended || postgres.HasCode(err, pgerrcode.ObjectInUse)
}
