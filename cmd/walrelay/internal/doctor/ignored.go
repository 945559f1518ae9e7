package doctor

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/config"
	"walrelay/internal/plain"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/leader"
	"walrelay/postgres/table"
	"walrelay/relay/monitor"
)

// The checks in this file find events that the relay never sees as pending rows, so that no backlog reveals them.

// reportIgnoredRows repeats the action of the running relay, because only that knows which rows are new.
func (c *checker) reportIgnoredRows(running Running, prefix string) {
	for _, todo := range running.ToDo {
		if strings.HasPrefix(todo.Text, monitor.RowsIgnored) {
			c.warn(publishingCheck, prefix+todo.Text, do("%s", todo.Command))
		}
	}
}

// checkMarkColumns warns if the table's definition fills a column that must be NULL in a pending row.
func (d *database) checkMarkColumns(ctx context.Context) {
	const check = "pending rows"
	var column, problem string

	// PostgreSQL stores DEFAULT NULL if the type has a precision, as in timestamp(0).
	err := postgres.Query(ctx, d.conn, `/* walrelay:filled-marks */
SELECT a.attname::text, CASE WHEN a.attnotnull THEN 'is NOT NULL' ELSE 'has the default ' || pg_get_expr(d.adbin, d.adrelid) END
FROM pg_attribute a LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
WHERE a.attrelid = $1::oid AND a.attname = ANY ($2::text[]) AND a.attgenerated = '' AND (a.attnotnull OR pg_get_expr(d.adbin, d.adrelid) !~ '^NULL($|::)')`,
		d.server.TableOID, d.server.Model.PendingOnlyIfNull()).ForEach([]any{&column, &problem}, func() error {
		d.warn(check, fmt.Sprintf("a row is pending only while %q is NULL, but that column %s, so the relay ignores new rows", column, problem),
			do("if the column records that the relay has published a row, leave it NULL in the application, and run:"),
			sql("ALTER TABLE %s ALTER %s DROP NOT NULL, ALTER %s DROP DEFAULT", d.outbox.Table.SQL(), postgres.Ident(column), postgres.Ident(column)),
			do("otherwise choose another column with OUTBOX_COLUMN_PUBLISHED_AT or OUTBOX_PENDING"))
		return nil
	})
	if err != nil {
		d.skip(check, "cannot read the defaults of the columns: "+err.Error())
	}
}

// sameNameSQL selects the tables named $2 that have rows, if table $1 has never had one. Sizes and statistics need no privilege.
var sameNameSQL = `/* walrelay:same-name */
SELECT c.oid, n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE NOT EXISTS (SELECT FROM unnest(` + table.TreeSQL("$1::oid") + `) part WHERE pg_relation_size(part) > 0 OR pg_stat_get_tuples_inserted(part) > 0)
  AND c.relname = $2 AND c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND NOT c.relispartition
  AND EXISTS (SELECT FROM pg_class part WHERE part.oid = ANY (` + table.TreeSQL("c.oid") + `)
              AND pg_relation_size(part.oid) > 0 AND (part.reltuples <> 0 OR pg_stat_get_live_tuples(part.oid) > 0))
ORDER BY 2`

// checkOtherSchemas warns if the application seems to write to a table of the same name in another schema.
func (d *database) checkOtherSchemas(ctx context.Context) {
	const check = "schema"
	discovered := len(d.shared.slots) > 0 // the tables of OUTBOX_TABLES usually share their name
	if discovered || d.outbox.MessagePrefix != "" {
		return
	}

	other, err := d.findUnpublishedTable(ctx)
	if err != nil {
		d.skip(check, "cannot look for a table of the same name in other schemas: "+err.Error())
	} else if other != nil {
		d.warn(check, fmt.Sprintf("%s has never had a row, but %s has rows, and no relay is publishing it", d.outbox.Table, other),
			do("if the application writes its events there, correct its search_path, or set OUTBOX_TABLE=%s", plain.Quote(other.String())))
	}
}

// findUnpublishedTable returns the first table of sameNameSQL that has no leader and belongs to no pipeline, or nil.
func (d *database) findUnpublishedTable(ctx context.Context) (*outbox.Table, error) {
	type candidate struct {
		OID uint32
		outbox.Table
	}

	var candidates []candidate
	err := postgres.WithShortTimeout(ctx, d.conn, func(tx pgx.Tx) (err error) {
		rows, _ := tx.Query(ctx, sameNameSQL, d.server.TableOID, d.outbox.Table.Name) // CollectRows returns the error
		candidates, err = pgx.CollectRows(rows, pgx.RowToStructByPos[candidate])
		return err
	})
	if err != nil {
		return nil, err
	}

	for _, c := range candidates {
		configured := slices.ContainsFunc(d.pipelines, func(p config.Pipeline) bool {
			own, err := outbox.ParseTable(p.Config.Outbox.Table)
			return err == nil && own == c.Table
		})

		holders, err := leader.ReadHolders(ctx, d.conn, c.OID)
		if err != nil {
			return nil, err
		}
		if !configured && len(holders.Shards) == 0 {
			return &c.Table, nil
		}
	}

	return nil, nil
}
