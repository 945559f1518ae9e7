package advice

import (
	"context"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// fullIdentitySQL builds the statements that reset an unneeded REPLICA IDENTITY FULL in table $1 or its partitions, which
// do not inherit it. CASE keeps other tables from paying for pg_publication_tables, which can list the whole database.
const fullIdentitySQL = `/* walrelay:full-identity */
WITH family AS (
  SELECT c.oid, n.nspname, c.relname, c.relkind, c.relreplident FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
  WHERE c.oid = ANY (ARRAY(SELECT relid::oid FROM pg_partition_tree($1::oid::regclass)) || $1::oid))
SELECT CASE WHEN count(*) = 0 OR EXISTS (SELECT FROM pg_publication_tables p JOIN family ON nspname = p.schemaname AND relname = p.tablename
                                        WHERE p.pubname = ANY (ARRAY(SELECT pubname FROM pg_publication WHERE pubupdate OR pubdelete)))
       THEN '' ELSE string_agg(format('ALTER TABLE %I.%I REPLICA IDENTITY DEFAULT', nspname, relname), '; ' ORDER BY relname) END
FROM family f WHERE relkind = 'r' AND relreplident = 'f' AND EXISTS (SELECT FROM pg_index WHERE indrelid = f.oid AND indisprimary)
  AND coalesce(current_setting('effective_wal_level', true), current_setting('wal_level')) = 'logical'`

// FullIdentity returns a warning and its fix if marking or deleting a row writes the whole old row to the WAL, although
// no publication needs it. It returns "" otherwise, and if the catalog cannot be read.
func FullIdentity(ctx context.Context, conn *pgx.Conn, table uint32) (warning, fix string) {
	var sql string
	if err := postgres.Query(ctx, conn, fullIdentitySQL, table).Scan(&sql); err != nil || sql == "" {
		return "", ""
	}

	return "REPLICA IDENTITY FULL writes an event's payload to the WAL again whenever its row is marked or deleted, " +
			"although no publication sends the table's updates or deletes",
		"if no plugin such as wal2json reads the old values, run" + postgres.ShowSQL("%s", sql)
}
