package table

import (
	"fmt"

	"walrelay/postgres"
)

// ChildSQL returns an expression for the quoted name of one child table whose rows the stream lacks,
// or an empty string. oid is an expression for the OID of the outbox.
//
// PostgreSQL publishes partitions under the name of their root. It publishes an inheritance child
// under its own name, and only if the publication includes it. A foreign partition writes no WAL.
// Queries ignore the temporary children of other sessions, so their rows are not events.
func ChildSQL(oid string) string {
	return `coalesce((
  WITH RECURSIVE descendants (oid) AS (SELECT inhrelid FROM pg_inherits WHERE inhparent = ` + oid + `
                                       UNION ALL SELECT i.inhrelid FROM pg_inherits i JOIN descendants ON i.inhparent = descendants.oid)
  SELECT format('%s.%I', child.relnamespace::regnamespace, child.relname) FROM pg_class child
  WHERE child.oid = ANY (ARRAY(SELECT oid FROM descendants)) AND (NOT child.relispartition OR child.relkind = 'f') AND child.relpersistence <> 't'
  ORDER BY child.oid LIMIT 1), '')`
}

// CheckChild returns a ModeError unless child, the result of ChildSQL, is empty.
func (o *Outbox) CheckChild(child string) error {
	if child == "" {
		return nil
	}

	return &postgres.ModeError{
		Cause:  postgres.CauseChildTable,
		Reason: fmt.Sprintf("table %s has the child table %s, whose rows cannot be streamed: it is an inheritance child or a foreign partition", o.Table, child),
		Remedy: "set RELAY_MODE=polling, which requires RELAY_AFTER_PUBLISH=mark or delete, and misses rows that the application deletes; " +
			"or store the events in a plain table " +
			"or in local declarative partitions, as in docs/events/outbox-table.md#child-tables",
	}
}
