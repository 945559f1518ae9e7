package state

import (
	"context"
	"fmt"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Horizon bounds the rows that a gap can have missed with RELAY_AFTER_PUBLISH=keep. A row with an
// older xmin is published or dead-lettered, or was skipped at the first start. The zero value is unknown.
type Horizon struct {
	XID uint64 // with its epoch; 0 once the rows have moved to another table or cluster
	At  int64  // Unix seconds; transactions from XID on committed later
}

// NewerSQL returns the condition that the row with this alias was written at or after the horizon.
// xmin has no epoch, so a row that is over four billion transactions old can also match.
func (h Horizon) NewerSQL(alias string) string {
	return fmt.Sprintf("%s < (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint - %d)", h.DistanceSQL(alias), h.XID)
}

// DistanceSQL returns the number of transactions from the horizon to the one that wrote a row that matches NewerSQL.
func (h Horizon) DistanceSQL(alias string) string {
	return fmt.Sprintf("((%s.xmin::text::bigint - %d) & 4294967295)", alias, h.XID)
}

// XminDoubts are the reasons why a row that matches Horizon.NewerSQL can be older than the horizon.
type XminDoubts struct {
	Rewritten bool // the table or a partition was rewritten or restored since, as by pg_repack
	Wrapped   bool // the server has used each transaction id before
}

// ReadDoubts examines the table with this OID. The horizon must have an XID.
//
// A rewrite gives a relation and all its indexes new files, and so replaces their rows in pg_class. Unlike a
// stored list of files, those rows also tell a rewrite from the routine creation and removal of partitions.
func (h Horizon) ReadDoubts(ctx context.Context, conn *pgx.Conn, table uint32) (d XminDoubts, err error) {
	err = postgres.Query(ctx, conn, fmt.Sprintf(`/* walrelay:xmin-doubts */
WITH RECURSIVE tree (oid) AS (SELECT $1::oid UNION ALL SELECT i.inhrelid FROM pg_inherits i JOIN tree ON i.inhparent = tree.oid)
SELECT EXISTS (SELECT FROM tree JOIN pg_class c USING (oid) JOIN pg_type y ON y.oid = c.reltype
               WHERE %s AND (c.relfilenode NOT IN (0, c.oid) OR c.oid = $1::oid AND %s)
                 AND NOT EXISTS (SELECT FROM pg_index i JOIN pg_class x ON x.oid = i.indexrelid WHERE i.indrelid = c.oid AND i.indisvalid AND NOT %s)),
       pg_snapshot_xmax(pg_current_snapshot())::text::bigint > 4294967295`, h.NewerSQL("c"), h.NewerSQL("y"), h.NewerSQL("x")), table).
		Scan(&d.Rewritten, &d.Wrapped)
	if err != nil {
		return d, fmt.Errorf("check whether the table was rewritten: %w", err)
	}
	return d, nil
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
