package slot

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// SharedAdvice is the fix for the warning of CheckShared.
const SharedAdvice = "give each outbox its own slot and publication (docs/migrate/from-debezium.md)"

// CheckShared returns a warning if the publication includes other tables that resemble an outbox.
// The slot's previous reader, such as Debezium, may have published them too, but this relay skips
// them. It is not an error, because they may have slots of their own.
func (m *Manager) CheckShared(ctx context.Context, conn *pgx.Conn) (warning string, err error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:shared-slot */
SELECT n.nspname::text, c.relname::text FROM pg_publication_tables p
JOIN pg_namespace n ON n.nspname = p.schemaname JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = p.tablename
WHERE p.pubname = $1 AND (n.nspname, c.relname) <> ($2, $3) AND c.relname !~ '_dead_letter$'
  AND (c.relname ~* 'outbox' OR (SELECT count(*) FROM pg_attribute WHERE attrelid = c.oid AND attname IN ($4, $5)) = 2)
ORDER BY 1, 2`, m.Names.Publication(), m.Outbox.Table.Schema, m.Outbox.Table.Name, m.Outbox.Columns.Payload, m.Outbox.Columns.AggregateID)

	others, err := postgres.Collect(rows, pgx.RowToStructByPos[outbox.Table])
	if err != nil {
		return "", fmt.Errorf("list the tables of publication %q: %w", m.Names.Publication(), err)
	}
	if len(others) == 0 {
		return "", nil
	}

	return fmt.Sprintf("publication %q also includes %s: the relay advances slot %q past those events without publishing them",
		m.Names.Publication(), table.FormatNames(others), m.Names.Slot()), nil
}
