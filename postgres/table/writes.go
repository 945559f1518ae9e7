package table

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Writes are a table's statistics since PostgreSQL last reset them. A backend reports its share up to 10 s after it has
// become idle outside a transaction. For a procedure that commits as it goes, that is after its end.
type Writes struct {
	Inserted, Updated, Deleted int64 // including what was rolled back

	Live      int64 // committed inserts minus committed deletes, but at least 0
	Estimates int64 // runs of VACUUM and ANALYZE, each of which replaces Live

	NextXID uint32  // follows the highest completed transaction id
	Busy    []int32 // the database's backends that are in a transaction
}

// MostlyUnmarked reports whether many more rows were inserted and deleted than marked. Retention and cleanup jobs delete only marked rows.
func (w Writes) MostlyUnmarked() bool { return min(w.Inserted, w.Deleted) > 2*w.Updated }

// ReadWrites returns the statistics of the table and its partitions.
func (o *Outbox) ReadWrites(ctx context.Context, conn *pgx.Conn, info Info) (w Writes, err error) {
	err = postgres.Query(ctx, conn, `/* walrelay:write-statistics */
SELECT coalesce(sum(n_tup_ins), 0)::bigint, coalesce(sum(n_tup_upd), 0)::bigint, coalesce(sum(n_tup_del), 0)::bigint, coalesce(sum(n_live_tup), 0)::bigint,
       coalesce(sum(vacuum_count + autovacuum_count + analyze_count + autoanalyze_count), 0)::bigint,
       pg_snapshot_xmax(pg_current_snapshot())::xid::text::bigint,
       ARRAY(SELECT pid FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'virtualxid' AND datname = current_database())
FROM pg_stat_user_tables s JOIN pg_class c ON c.oid = s.relid AND c.relkind <> 'p'
WHERE relid = ANY ($1::oid || ARRAY(SELECT relid::oid FROM pg_partition_tree($1::oid::regclass)))`, info.TableOID).
		Scan(&w.Inserted, &w.Updated, &w.Deleted, &w.Live, &w.Estimates, &w.NextXID, &w.Busy)
	if err != nil {
		return w, fmt.Errorf("read the statistics of %s: %w", o.Table, err)
	}
	return w, nil
}
