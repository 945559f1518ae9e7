// Package catalog reads table definitions from PostgreSQL's system catalogues. Users may not rely on this package.
package catalog

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
)

const columnsSQL = `/* walrelay:definitions */
WITH RECURSIVE base AS (
  SELECT attnum, atttypid AS type, atttypmod AS modifier, attnotnull AS required
  FROM pg_attribute WHERE attrelid = $1 AND attnum > 0 AND NOT attisdropped
  UNION ALL
  SELECT b.attnum, t.typbasetype, greatest(b.modifier, t.typtypmod), b.required OR t.typnotnull
  FROM base b JOIN pg_type t ON t.oid = b.type AND t.typtype = 'd'
)
SELECT a.attname::text, b.type, b.modifier, b.required, coalesce(pg_get_expr(d.adbin, 0), ''),
       array(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = b.type ORDER BY enumsortorder)
FROM base b JOIN pg_type t ON t.oid = b.type AND t.typtype <> 'd'
JOIN pg_attribute a ON a.attrelid = $1 AND a.attnum = b.attnum
LEFT JOIN pg_attrdef d ON d.adrelid = $1 AND d.adnum = a.attnum AND a.attgenerated = ''
ORDER BY a.attnum`

// Columns returns the columns of the table with the given OID. It does not lock the table.
func Columns(ctx context.Context, conn *pgx.Conn, table uint32) ([]outbox.ColumnDefinition, error) {
	rows, _ := conn.Query(ctx, columnsSQL, table) // CollectRows returns the error
	columns, err := pgx.CollectRows(rows, pgx.RowToStructByPos[outbox.ColumnDefinition])
	if err != nil {
		return nil, fmt.Errorf("read the column definitions: %w", err)
	}
	return columns, nil
}
