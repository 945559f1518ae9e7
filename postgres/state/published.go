package state

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// History is whether a relay has published any shard of a table.
type History uint8

const (
	HistoryUnknown History = iota // walrelay_state is missing or unreadable, and a relay can run without it
	NeverPublished
	Published
)

// ReadHistory returns the History of the table. Only a relay or walrelay reshard splits a table.
func ReadHistory(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) History {
	s, why, err := PhaseOf(o).ReadIfAvailable(ctx, conn, info)
	if s.Phase != Unknown {
		return Published
	}
	if err != nil || why != "" {
		return HistoryUnknown
	}

	switch sharding, err := ShardingOf(o).Read(ctx, conn, info); {
	case err != nil:
		return HistoryUnknown
	case sharding.Count > 1:
		return Published
	}

	return NeverPublished
}

// HadRelay is PhaseStore.HadLeader for all shards of the table.
func HadRelay(ctx context.Context, conn *pgx.Conn, o *table.Outbox, info table.Info) bool {
	return ReadHistory(ctx, conn, o, info) == Published
}

// PublishedTables returns existing tables of the database that have had a leader. It is meant for a message, so it reads
// only the first few state tables that the role may read.
func PublishedTables(ctx context.Context, conn *pgx.Conn) (tables []outbox.Table, err error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	rows, _ := conn.Query(ctx, `SELECT n.nspname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relname = $1 AND has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') ORDER BY 1 LIMIT 10`, table.StateTableName)
	schemas, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, fmt.Errorf("list the state tables: %w", err)
	}

	for _, schema := range schemas {
		rows, _ := conn.Query(ctx, fmt.Sprintf(`SELECT DISTINCT t.schemaname::text, t.tablename::text FROM %s s
JOIN pg_tables t ON t.schemaname = $1 AND t.tablename = regexp_replace(s.outbox, '/[0-9]+of[0-9]+$', '') WHERE s.shard = 0 AND s.phase <> '' ORDER BY 2`,
			postgres.Ident(schema)+"."+table.StateTableName), schema)
		tables, err = pgx.AppendRows(tables, rows, pgx.RowToStructByPos[outbox.Table])
		if err != nil {
			return nil, fmt.Errorf("read the state table in schema %q: %w", schema, err)
		}
	}
	return tables, nil
}
