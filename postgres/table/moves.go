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

// readMarkMovesRows sets info.MarkMovesRows.
func (o *Outbox) readMarkMovesRows(ctx context.Context, conn *pgx.Conn, info *Info) error {
	if info.Kind != "p" {
		return nil
	}

	// A column of a partition key, even in an expression, has an internal dependency on its own table.
	err := postgres.Query(ctx, conn, `/* walrelay:partition-keys */
SELECT EXISTS (SELECT FROM pg_attribute a JOIN pg_depend d ON d.classid = 'pg_class'::regclass AND d.objid = a.attrelid AND d.objsubid = a.attnum
               WHERE a.attrelid = ANY (`+TreeSQL("$1::oid")+`) AND a.attname = ANY ($2::text[])
                 AND d.refclassid = d.classid AND d.refobjid = a.attrelid AND d.deptype = 'i')`,
		info.TableOID, append(StatusColumns(o.Published), o.Columns.PublishedAt)).Scan(&info.MarkMovesRows)
	if err != nil {
		return fmt.Errorf("read the partition keys of %s: %w", o.Table, err)
	}

	return nil
}
