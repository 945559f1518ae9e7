package table

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// TreeSQL returns an expression for the OIDs of a table and all its partitions or other children, as an array. Unlike
// pg_partition_tree, it locks none of them. oid is an expression for the OID of the table.
func TreeSQL(oid string) string {
	return "ARRAY(WITH RECURSIVE tree (member) AS (SELECT " + oid + " UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = member) TABLE tree)"
}

// readPartitionKeys sets info.MarkMovesRows and info.partitionedByTime.
func (o *Outbox) readPartitionKeys(ctx context.Context, conn *pgx.Conn, info *Info) error {
	if info.Kind != "p" {
		return nil
	}

	// A column of a partition key, even in an expression, has an internal dependency on its own table.
	err := postgres.Query(ctx, conn, `/* walrelay:partition-keys */
SELECT coalesce(bool_or(a.attname = ANY ($2::text[])), false),
       coalesce(bool_or(a.attname = $3 AND a.atttypid IN ('timestamptz'::regtype, 'timestamp'::regtype)), false)
FROM pg_attribute a JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = a.attrelid AND d.objsubid = a.attnum
WHERE a.attrelid = ANY (`+TreeSQL("$1::oid")+`) AND (a.attname = ANY ($2::text[]) OR a.attname = $3)
  AND d.refclassid = d.classid AND d.refobjid = a.attrelid AND d.deptype = 'i'`,
		info.TableOID, append(StatusColumns(o.Published), o.Columns.PublishedAt), o.Columns.CreatedAt).Scan(&info.MarkMovesRows, &info.partitionedByTime)
	if err != nil {
		return fmt.Errorf("read the partition keys of %s: %w", o.Table, err)
	}

	return nil
}
