package importer

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres/catalog"
	"walrelay/postgres/deadletter"
	"walrelay/router"
)

// database describes the database of DATABASE_URL.
type database struct {
	conn        *pgx.Conn
	name        string
	tables      []outbox.Table // without partitions and walrelay's own tables
	oids        map[outbox.Table]uint32
	primaryKeys map[outbox.Table]string // empty unless the key is one column
}

func readDatabase(ctx context.Context, conn *pgx.Conn) (*database, error) {
	db := &database{conn: conn, name: conn.Config().Database, oids: map[outbox.Table]uint32{}, primaryKeys: map[outbox.Table]string{}}
	rows, _ := conn.Query(ctx, `
SELECT n.nspname::text, c.relname::text, c.oid, coalesce(a.attname::text, '')
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
LEFT JOIN pg_index i ON i.indrelid = c.oid AND i.indisprimary AND i.indnkeyatts = 1
LEFT JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[0]
WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND c.relpersistence = 'p'
  AND n.nspname NOT IN ('pg_catalog', 'information_schema') AND c.relname !~ '^walrelay_'
  AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attname = $1)
ORDER BY 1, 2`, deadletter.RequiredColumn) // ForEachRow returns the error

	var table outbox.Table
	var oid uint32
	var key string
	_, err := pgx.ForEachRow(rows, []any{&table.Schema, &table.Name, &oid, &key}, func() error {
		db.tables = append(db.tables, table)
		db.oids[table] = oid
		db.primaryKeys[table] = key
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list the tables: %w", err)
	}

	return db, nil
}

// publishedTables returns the tables of a publication, or all tables if it does not exist and
// Debezium would create it with tables.
func (t *translation) publishedTables(ctx context.Context) ([]outbox.Table, error) {
	name := cmp.Or(t.connector.peek("publication.name"), "dbz_publication")
	var exists bool
	var oids []uint32
	err := t.db.conn.QueryRow(ctx, `
SELECT EXISTS (SELECT FROM pg_publication WHERE pubname = $1), array(
  SELECT coalesce(pg_partition_root(c.oid)::oid, c.oid)
  FROM pg_publication_tables JOIN pg_namespace n ON n.nspname = schemaname JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = tablename
  WHERE pubname = $1)`, name).Scan(&exists, &oids)
	if err != nil {
		return nil, fmt.Errorf("read publication %s: %w", name, err)
	}

	all := !exists && !strings.EqualFold(t.connector.peek("publication.autocreate.mode"), "no_tables")
	return slices.DeleteFunc(slices.Clone(t.db.tables), func(table outbox.Table) bool { return !all && !slices.Contains(oids, t.db.oids[table]) }), nil
}

func (t *translation) readColumns(ctx context.Context, p *pipeline) (err error) {
	if t.db != nil && t.db.oids[p.table] != 0 {
		p.columns, err = catalog.Columns(ctx, t.db.conn, t.db.oids[p.table])
	}
	return err
}

// column returns a column's definition, or nil if it is missing or unknown.
func (p *pipeline) column(name string) *outbox.ColumnDefinition {
	if i := slices.IndexFunc(p.columns, func(c outbox.ColumnDefinition) bool { return c.Name == name }); i >= 0 {
		return &p.columns[i]
	}
	return nil
}

// checkTable completes the column mapping from the table and verifies it.
func (t *translation) checkTable(p *pipeline) {
	if p.columns == nil {
		return
	}

	s := p.settings
	if key := t.db.primaryKeys[p.table]; key != "" {
		s["OUTBOX_COLUMN_ID"] = key
	}
	if c := p.column("created_at"); c != nil && c.Type != pgtype.TimestamptzOID && c.Type != pgtype.TimestampOID {
		s["OUTBOX_COLUMN_CREATED_AT"] = decoder.None
	}

	if p.column("tracingspancontext") != nil {
		t.result.note("walrelay copies %s.tracingspancontext to trace headers; Debezium writes them only if OpenTelemetry is installed.", p.table)
	}

	mapping := outbox.Columns{
		ID: s["OUTBOX_COLUMN_ID"], EventID: s["OUTBOX_COLUMN_EVENT_ID"], Payload: s["OUTBOX_COLUMN_PAYLOAD"],
		AggregateType: s["OUTBOX_COLUMN_AGGREGATE_TYPE"], AggregateID: s["OUTBOX_COLUMN_AGGREGATE_ID"], EventType: decoder.None,
		Headers: decoder.None, Topic: decoder.None, PartitionKey: decoder.None, CreatedAt: decoder.None, PublishedAt: decoder.None,
	}
	t.checkColumn(p, mapping.EventID, "ROUTER_HEADER_CONVERTER")
	t.checkColumn(p, mapping.AggregateID, "ROUTER_KEY_CONVERTER")
	t.checkColumn(p, mapping.Payload, "ROUTER_VALUE_CONVERTER")
	t.checkColumn(p, s["ROUTER_TIMESTAMP"], "")
	t.checkColumn(p, s["ROUTER_PARTITION"], "")

	var columns []decoder.Column
	for _, c := range p.columns {
		columns = append(columns, decoder.Column{Name: c.Name, TypeOID: c.Type})
	}

	for _, err := range decoder.CheckShape(p.table, mapping, columns, decoder.More{Definitions: p.columns}) {
		t.result.problem("%v", err)
	}
}

// checkColumn verifies that a column exists, and that the converter in the named setting encodes it
// as Debezium does.
func (t *translation) checkColumn(p *pipeline, name, converter string) {
	isDefault := func(setting, value string) bool { return p.settings[setting] == "" || p.settings[setting] == value }
	switch c := p.column(name); {
	case p.columns == nil || name == "":
	case c == nil:
		t.result.problem("Table %s has no column %q: check the connector's column names, which are case-sensitive.", p.table, name)
	case p.messages != nil:
		t.checkMessageColumn(p, c, converter)
	case !router.ReproducesType(*c):
		t.result.problem("Column %q of %s has a type that walrelay may encode differently: compare the records before the cutover.", name, p.table)
	case p.settings[converter] != "string":
	case c.Type == pgtype.ByteaOID && isDefault("ROUTER_BINARY_HANDLING", "bytes"),
		c.Type == pgtype.NumericOID && c.Modifier < 0 && isDefault("ROUTER_DECIMAL_HANDLING", "precise"):
		t.result.problem("StringConverter writes column %q of %s as a Java object identity; walrelay writes its value.", name, p.table)
	}
}
