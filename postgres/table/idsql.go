package table

import (
	"fmt"

	"walrelay/outbox"
)

// IndexIDSQL returns the statement that indexes the row id of a table with the given relkind. column is
// quoted. A partitioned table cannot be indexed concurrently, and its unique indexes must include the partition key.
func IndexIDSQL(t outbox.Table, kind, column string) string {
	if kind == "p" {
		return fmt.Sprintf("CREATE INDEX ON %s (%s)", t.SQL(), column)
	}
	return fmt.Sprintf("CREATE UNIQUE INDEX CONCURRENTLY ON %s (%s)", t.SQL(), column)
}

// AddIDSQL is like IndexIDSQL, but first adds the column. Before PostgreSQL 17, an identity column cannot
// be added to a table with partitions.
func AddIDSQL(t outbox.Table, kind, column string) string {
	if kind == "p" {
		return fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s bigserial; %s", t.SQL(), column, IndexIDSQL(t, kind, column))
	}
	return fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s bigint GENERATED ALWAYS AS IDENTITY UNIQUE", t.SQL(), column)
}

// UnusedName prefixes name until the table has no such column.
func (info Info) UnusedName(name string) string {
	for info.HasColumn(name) {
		name = "row_" + name
	}
	return name
}
