package state

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
)

// Horizon bounds the rows that a gap can have missed with RELAY_AFTER_PUBLISH=keep. A row with an
// older xmin is published or dead-lettered, or was skipped at the first start. The zero value is unknown.
type Horizon struct {
	XID uint64 // with its epoch
	At  int64  // Unix seconds; transactions from XID on committed later
}

// horizonFormat follows recordFormat if the horizon is known. Earlier releases ignore it.
const horizonFormat = " %016X %010d"

// NewerSQL returns the condition that the row with this alias was written at or after the horizon.
// xmin has no epoch, so a row that is over four billion transactions old can also match.
func (h Horizon) NewerSQL(alias string) string {
	return fmt.Sprintf("((%[1]s.xmin::text::bigint - %[2]d) & 4294967295) < (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint - %[2]d)", alias, h.XID)
}

// Transactions describes the server's transactions at one moment.
type Transactions struct {
	Next   Horizon       // no transaction from this one on has ended
	Oldest uint64        // all earlier transactions have ended
	End    pglogrepl.LSN // follows their commits
}

// ReadTransactions samples the server's transactions.
func ReadTransactions(ctx context.Context, conn *pgx.Conn) (t Transactions, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:transactions */
SELECT pg_snapshot_xmax(s)::text::bigint, extract(epoch FROM now())::bigint, pg_snapshot_xmin(s)::text::bigint, pg_current_wal_insert_lsn()
FROM pg_current_snapshot() s`).Scan(&t.Next.XID, &t.Next.At, &t.Oldest, &t.End)
	if err != nil {
		return t, fmt.Errorf("read the running transactions: %w", err)
	}
	return t, nil
}
