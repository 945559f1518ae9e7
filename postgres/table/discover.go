package table

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/commalist"
	"walrelay/outbox"
	"walrelay/postgres"
)

// Discover returns the tables that look like an outbox: they have a payload column, and either
// "outbox" in their name or typical event and status columns. Those with a dead-letter table are
// returned as configured.
func Discover(ctx context.Context, conn *pgx.Conn) (configured, others []outbox.Table, err error) {
	rows := postgres.Prepared(ctx, conn, `/* walrelay:outboxes */
SELECT n.nspname::text, c.relname::text, a.names @> '{letterreason}'
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
CROSS JOIN LATERAL (SELECT array_agg(replace(lower(attname), '_', '')) AS names, `+
		`bool_or(atttypid IN ('json'::regtype, 'jsonb'::regtype, 'bytea'::regtype)) AS holds
                    FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) a
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence <> 't' AND n.nspname <> 'information_schema' AND n.nspname NOT LIKE 'pg\_%'
  AND (a.holds OR a.names && '{payload,body,data,content,message,eventdata}')
  AND (c.relname ILIKE '%outbox%'
       OR a.names && '{aggregatetype,eventtype}' AND a.names && '{aggregateid,eventid,partitionkey}'
          AND a.names && '{publishedat,published,processedat,processed,sentat,sent,dispatchedat,dispatched,status}')
ORDER BY 1, 2`)

	var found, deadLetterTables []outbox.Table
	var t outbox.Table
	var isDeadLetterTable bool
	if err := rows.ForEach([]any{&t.Schema, &t.Name, &isDeadLetterTable}, func() error {
		if isDeadLetterTable {
			deadLetterTables = append(deadLetterTables, t)
		} else {
			found = append(found, t)
		}
		return nil
	}); err != nil {
		return nil, nil, fmt.Errorf("look for other outbox tables: %w", err)
	}

	for _, t := range found {
		if slices.Contains(deadLetterTables, t.DeadLetters()) {
			configured = append(configured, t)
		} else {
			others = append(others, t)
		}
	}

	return configured, others, nil
}

// FormatNames lists up to five tables in the syntax of OUTBOX_TABLE, and counts the rest.
func FormatNames(tables []outbox.Table) string {
	const maxNames = 5
	var names []string
	for _, t := range tables {
		names = append(names, t.String())
	}
	return commalist.Join(names, maxNames)
}
