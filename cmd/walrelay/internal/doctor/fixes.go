package doctor

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// This file has the fixes whose statements depend on more of the catalog than their finding does.

// missingColumns reports the columns that the publication omits, separately for each cause.
func (d *database) missingColumns(ctx context.Context, report func(string, ...Step)) {
	var plain, stored, never []string
	var hasList, publishesStored bool
	err := d.conn.QueryRow(ctx, `/* walrelay:omitted-columns */
WITH c AS (SELECT attname::text AS name, attgenerated AS kind, attgenerated = 's' AND $4::int >= 180000 AS can_stream
           FROM pg_attribute WHERE attrelid = $1 AND attname = ANY ($3::text[]) ORDER BY attnum)
SELECT ARRAY(SELECT name FROM c WHERE kind = ''), ARRAY(SELECT name FROM c WHERE can_stream), ARRAY(SELECT name FROM c WHERE kind <> '' AND NOT can_stream),
       EXISTS (SELECT FROM pg_publication_rel r WHERE r.prpubid = p.oid AND r.prrelid = $1 AND to_jsonb(r)->>'prattrs' IS NOT NULL),
       coalesce(to_jsonb(p)->>'pubgencols' = 's', false)
FROM pg_publication p WHERE p.pubname = $2`, d.server.TableOID, d.cfg.Replication.Publication, d.status.MissingColumns, d.server.Version).
		Scan(&plain, &stored, &never, &hasList, &publishesStored)
	if err != nil {
		report(fmt.Sprintf("omits columns: %s: %v", strings.Join(d.status.MissingColumns, ", "), err))
		return
	}

	var fix []Step
	if len(stored) > 0 && !publishesStored {
		fix = append(fix, sql("ALTER PUBLICATION %s SET (publish_generated_columns = stored)", postgres.Ident(d.cfg.Replication.Publication)))
	}
	if hasList {
		fix = append(fix, fixSteps(d.alteration().ShowTables(d.slots.WholeTableSQL(d.status.RowFilter)...))...)
	}

	if omitted := append(plain, stored...); len(omitted) > 0 {
		report("omits columns: "+strings.Join(omitted, ", "), fix...)
	}

	if len(never) > 0 {
		report("omits generated columns, which can be streamed only from PostgreSQL 18 and only if they are STORED: "+strings.Join(never, ", "),
			do("change the setting that names such a column to the column or JSON field that it is computed from, as in OUTBOX_COLUMN_AGGREGATE_ID=payload.order"))
	}
}

// viaRootFix makes the publication publish a partitioned table under its own name.
func (d *database) viaRootFix(ctx context.Context) []Step {
	name := postgres.Ident(d.cfg.Replication.Publication)
	fix := fixSteps(d.alteration().ShowDefinition("ALTER PUBLICATION " + name + " SET (publish_via_partition_root = true)"))
	var listed bool
	err := d.conn.QueryRow(ctx, `/* walrelay:root-listed */
SELECT puballtables OR EXISTS (SELECT FROM pg_publication_rel WHERE prpubid = p.oid AND prrelid = $1) FROM pg_publication p WHERE pubname = $2`,
		d.server.TableOID, d.cfg.Replication.Publication).Scan(&listed)
	if err == nil && !listed {
		fix = append(fix, fixSteps(d.alteration().ShowTables(d.slots.AddTableSQL()))...)
	}
	return fix
}

// rowSecurityFix adds a policy if that is enough. No policy overrides a restrictive one.
func (d *database) rowSecurityFix(ctx context.Context, table string) Step {
	user := postgres.Ident(d.outbox.Database.User)
	var restricted, nameTaken bool
	err := d.conn.QueryRow(ctx, `/* walrelay:policies */
SELECT coalesce(bool_or(NOT polpermissive AND EXISTS (SELECT FROM unnest(polroles) AS role WHERE role = 0 OR pg_has_role(role, 'USAGE'))), false),
       coalesce(bool_or(polname = 'walrelay'), false)
FROM pg_policy WHERE polrelid = to_regclass($1)`, table).Scan(&restricted, &nameTaken)
	if err == nil && (restricted || nameTaken) {
		return sql("ALTER ROLE %s BYPASSRLS", user)
	}
	return sql("CREATE POLICY walrelay ON %s TO %s USING (true)", table, user)
}

// replicaIdentityFix alters the table and each of its partitions, which do not inherit the property.
func (d *database) replicaIdentityFix(ctx context.Context) (fix []Step) {
	rows, _ := d.conn.Query(ctx, `/* walrelay:leaves */
SELECT relid::text FROM pg_partition_tree($1::oid::regclass) t JOIN pg_class c ON c.oid = t.relid
WHERE t.level > 0 AND c.relkind = 'r' AND c.relreplident <> 'f' ORDER BY 1`, d.server.TableOID)
	partitions, _ := pgx.CollectRows(rows, pgx.RowTo[string]) // after an error, only the table is named
	for _, name := range append([]string{d.outbox.Table.SQL()}, partitions...) {
		fix = append(fix, sql("ALTER TABLE %s REPLICA IDENTITY FULL", name))
	}
	return fix
}
