package table

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"walrelay/postgres"
)

// conflictsWithIdentity reports whether PostgreSQL has refused to change rows because a publication's columns or row filter do
// not fit the table's replica identity. An error with a context comes from a trigger's statement, on some other table.
func conflictsWithIdentity(err error) bool {
	pg, ok := errors.AsType[*pgconn.PgError](err)
	return ok && pg.Code == pgerrcode.InvalidColumnReference && pg.Routine == "CheckCmdReplicaIdentity" && pg.Where == ""
}

// generatedIdentitySQL selects the generated columns in the replica identity of table $1 or of a partition, which does not
// inherit it, and those of these tables whose identity is not the primary key.
const generatedIdentitySQL = `/* walrelay:generated-identity */
SELECT coalesce(string_agg(DISTINCT '"' || a.attname || '"', ', '), ''),
       coalesce(array_agg(DISTINCT c.oid::regclass::text) FILTER (WHERE c.relreplident <> 'd'), '{}')
FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid AND a.attgenerated <> '' AND NOT a.attisdropped
WHERE (c.oid = $1::oid OR c.oid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass)))
  AND (c.relreplident = 'f' OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND a.attnum = ANY (i.indkey::int2[])
                                       AND (i.indisreplident OR i.indisprimary AND c.relreplident = 'd')))`

// explainIdentityConflict is ExplainSettleError with the names of the generated columns, which PostgreSQL's error lacks.
// Before version 18, they cause no conflict.
func (o *Outbox) explainIdentityConflict(ctx context.Context, conn *pgx.Conn, info Info, cause error) error {
	explained := o.ExplainSettleError(cause)
	fatal, ok := errors.AsType[*postgres.FatalError](explained)
	if !ok || info.Version < 180000 {
		return explained
	}

	var columns string
	var tables []string
	if err := postgres.Query(ctx, conn, generatedIdentitySQL, info.TableOID).Scan(&columns, &tables); err != nil || columns == "" {
		return explained
	}

	fatal.Remedy = fmt.Sprintf("the replica identity includes the generated column %s, and a publication sends the table's updates or deletes: "+
		"make that publication send every column (publish_generated_columns = stored, unless the column is virtual)", columns)
	if len(tables) > 0 {
		fatal.Remedy += "; or, if the table has a primary key and its readers need no other old values, run" +
			postgres.ShowSQL("ALTER TABLE %s REPLICA IDENTITY DEFAULT", strings.Join(tables, " REPLICA IDENTITY DEFAULT; ALTER TABLE "))
	}

	return fatal
}
