package table

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/postgres"
)

// minServerVersion is the oldest release whose pgoutput has all features that the relay needs.
const minServerVersion = 140000

// Info describes the server and the table, as read from the catalog.
type Info struct {
	Version        int    // server_version_num
	Database       string // current_database()
	Standby        bool   // the server is in recovery
	ServerStart    string // pg_postmaster_start_time(), which changes at a restart, failover or restore
	WALLevel       string
	TableOID       uint32 // 0 if the table does not exist
	Kind           string // relkind of the table
	logged         bool   // the table is WAL-logged
	child          string // see ChildSQL
	Columns        []decoder.Column
	HasPublishedAt bool // the table has the published_at column
	Definition     Definition
	Model          Model
	Layout         Layout
	IDGeneration   IDGeneration

	// ShardedByAggregateID is true if the table was split before it had its partition key column.
	ShardedByAggregateID bool

	// MarkMovesRows is true if marking a row changes a partition key. PostgreSQL then deletes the row and inserts it again.
	MarkMovesRows bool

	partitionedByTime bool // created_at is a partition key, and a timestamp

	// RowSecurity is true if policies apply to this role on the outbox or the relay's own tables.
	// CheckPrivileges accepts only unconditional policies.
	RowSecurity bool

	// DeadLetterNameTaken is true if a table of the service has the name of the dead-letter table.
	DeadLetterNameTaken bool

	hasRowChecks bool // a CHECK constraint reads several columns

	Problems []error  // mismatches between the settings and the table
	OwnMarks []string // columns with the MarkComment

	added   []string // columns that the dead-letter table lacks, and that therefore cannot identify a row
	indexed []string // id and event id columns that lead an index
	unique  uniqueKeys
	can     privileges
	hidden  []string // tables in which row-level security hides rows from this role
}

// Describe reads the catalog. Unlike tablecheck.Inspect, it validates only the server version.
func (o *Outbox) Describe(ctx context.Context, conn *pgx.Conn) (Info, error) {
	ctx, done := postgres.WithTimeout(ctx)
	defer done()

	var info Info
	if o.Names != nil {
		if err := o.Names.Resolve(ctx, conn, o.Table); err != nil {
			return info, err
		}
	}

	err := o.readServer(ctx, conn, &info, o.commands())
	if err != nil {
		return info, err
	}
	if info.TableOID == 0 {
		return info, nil
	}
	if o.OID != 0 && info.TableOID != o.OID {
		return info, fmt.Errorf("%s is now the name of another table", o.Table)
	}

	if err := o.readStructure(ctx, conn, &info); err != nil {
		return info, err
	}
	if err := o.restrictToShard(ctx, conn, &info); err != nil {
		return info, err
	}

	info.HasPublishedAt = info.HasColumn(o.Columns.PublishedAt)
	info.Problems, err = o.readModel(ctx, conn, &info)
	if err != nil {
		return info, err
	}

	if err := o.readPartitionedUUIDs(ctx, conn, &info); err != nil {
		return info, err
	}

	if err := o.readPartitionKeys(ctx, conn, &info); err != nil {
		return info, err
	}

	if info.can.use {
		info.IDGeneration, err = o.ReadIDGeneration(ctx, conn, info, "")
	}

	return info, err
}

// readStructure reads the definition, the columns and the layout. Without USAGE on the schema, it omits
// what requires the table's name.
func (o *Outbox) readStructure(ctx context.Context, conn *pgx.Conn, info *Info) (err error) {
	b := postgres.NewBatch(conn)
	definition := func() (Definition, error) { return Definition{}, nil }
	attributes := func() (all, deadLetters []Attribute, err error) { return nil, nil, nil }

	if info.can.use {
		definition = o.queueDefinition(ctx, b)
	}

	columns := queueColumns(ctx, b, info.TableOID)
	if info.can.use {
		attributes = o.QueueAttributes(ctx, b)
	}
	layout := o.queueLayout(ctx, b, info.TableOID)

	info.Definition, err = definition()
	if err != nil {
		return err
	}

	info.Columns, err = columns()
	if err != nil {
		return err
	}

	all, deadLetters, err := attributes()
	if err != nil {
		return err
	}

	info.DeadLetterNameTaken = DeadLetterNameTaken(deadLetters)
	if info.DeadLetterNameTaken {
		info.hidden = slices.DeleteFunc(info.hidden, func(name string) bool { return name == o.Table.DeadLetters().Name })
	} else {
		info.added = addedColumns(all, deadLetters)
	}

	info.Layout, err = layout()
	return err
}

// CheckVisible returns a *postgres.FatalError if row-level security can hide rows of the outbox from a query. It is
// for commands that only read, and that would otherwise take those rows for absent.
func (o *Outbox) CheckVisible(ctx context.Context, conn *pgx.Conn) error {
	var info Info
	if err := o.readServer(ctx, conn, &info, []string{"r", "", ""}); err != nil {
		return err
	}
	if len(info.hidden) == 0 {
		return nil
	}
	return o.HiddenRowsError(o.Table.Name)
}

// QueueCheckName fails if the table that info describes has been dropped or renamed.
func (o *Outbox) QueueCheckName(ctx context.Context, b *postgres.Batch, info Info) func() error {
	rows := b.Query(ctx, "/* walrelay:name */ SELECT coalesce(to_regclass($1)::oid, 0)", o.Table.SQL())
	return func() error {
		var oid uint32
		if err := rows.Scan(&oid); err != nil {
			return fmt.Errorf("look up table %s: %w", o.Table, err)
		}
		if oid != info.TableOID {
			return fmt.Errorf("%s is now the name of another table", o.Table)
		}
		return nil
	}
}

// WithConn calls f with a temporary connection and the result of Describe.
func (o *Outbox) WithConn(ctx context.Context, f func(*pgx.Conn, Info) error) error {
	conn, err := postgres.Connect(ctx, o.Database, 0)
	if err != nil {
		return err
	}
	defer postgres.Close(conn.PgConn())

	info, err := o.Describe(ctx, conn)
	if err != nil {
		return err
	}
	return f(conn, info)
}

// readServer reads the server's settings, and the table's identity and privileges. For commands, see that method.
func (o *Outbox) readServer(ctx context.Context, conn *pgx.Conn, info *Info, commands []string) error {
	// Look the table up by name, because to_regclass requires USAGE on the schema.
	err := postgres.Query(ctx, conn, `/* walrelay:server */
SELECT current_setting('server_version_num')::int, current_database()::text, pg_is_in_recovery(), current_setting('wal_level'),
       extract(epoch FROM pg_postmaster_start_time())::text,
       coalesce(t.oid, 0), coalesce(t.relkind::text, ''), coalesce(t.relpersistence = 'p', false),
       coalesce((SELECT has_schema_privilege(oid, 'USAGE') FROM pg_namespace WHERE nspname = $1), true), coalesce(has_table_privilege(t.oid, 'SELECT'), false),
       EXISTS (SELECT 1 FROM pg_attribute a WHERE a.attrelid = t.oid AND a.attname = $5 AND has_column_privilege(t.oid, a.attnum, 'UPDATE')),
       coalesce(has_any_column_privilege(t.oid, 'UPDATE'), false), coalesce(has_table_privilege(t.oid, 'DELETE'), false),
       ARRAY(SELECT a.attname::text FROM pg_index i JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0]
             JOIN pg_class k ON k.oid = i.indexrelid JOIN pg_am m ON m.oid = k.relam AND m.amname IN ('btree', 'hash')
             WHERE i.indrelid = t.oid AND i.indisvalid AND i.indpred IS NULL AND a.attname IN ($3, $4)),
       ARRAY(SELECT c.relname::text FROM unnest($6::text[], $7::text[]) AS need (name, commands)
             JOIN pg_class c ON c.relname = need.name AND c.relnamespace = t.relnamespace
             WHERE row_security_active(c.oid) AND EXISTS (SELECT 1 FROM unnest(string_to_array(need.commands, NULL)) AS command
                   WHERE (SELECT bool_or(p.polpermissive AND q.unconditional) AND bool_and(p.polpermissive OR q.unconditional)
                          FROM pg_policy p, LATERAL (SELECT
                               coalesce(pg_get_expr(p.polqual, p.polrelid) = 'true', command = 'a' AND p.polwithcheck IS NOT NULL OR NOT p.polpermissive)
                               AND (command IN ('r', 'd') OR coalesce(pg_get_expr(p.polwithcheck, p.polrelid) = 'true', true))) q (unconditional)
                          WHERE p.polrelid = c.oid AND p.polcmd IN ('*', command::"char")
                            AND EXISTS (SELECT 1 FROM unnest(p.polroles) AS role WHERE role = 0 OR pg_has_role(role, 'USAGE'))) IS NOT TRUE)),
       EXISTS (SELECT 1 FROM pg_class c WHERE c.relname = ANY ($6::text[]::name[]) AND c.relnamespace = t.relnamespace AND row_security_active(c.oid)),
       `+ChildSQL("t.oid")+`,
       ARRAY(SELECT a.attname::text FROM pg_description d JOIN pg_attribute a ON a.attrelid = d.objoid AND a.attnum = d.objsubid
             WHERE d.objoid = t.oid AND d.classoid = 'pg_class'::regclass AND d.description = '`+MarkComment+`' ORDER BY a.attnum),
       u.others, u.indexes,
       EXISTS (SELECT 1 FROM pg_constraint k WHERE k.conrelid = ANY (`+TreeSQL("t.oid")+`) AND k.contype = 'c' AND cardinality(k.conkey) > 1)
FROM (SELECT 1) one LEFT JOIN (SELECT c.* FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                               WHERE n.nspname = $1 AND c.relname = $2 AND c.relkind IN ('r', 'p', 'v', 'm', 'f')) t ON true,
     LATERAL (`+uniqueKeysSQL+`) u (others, indexes)`,
		o.Table.Schema, o.Table.Name, o.Columns.ID, o.Columns.EventID, o.Columns.PublishedAt,
		[]string{o.Table.Name, o.Table.DeadLetters().Name, StateTableName}, commands, o.Columns.CreatedAt).
		Scan(&info.Version, &info.Database, &info.Standby, &info.WALLevel, &info.ServerStart, &info.TableOID, &info.Kind, &info.logged,
			&info.can.use, &info.can.read, &info.can.mark, &info.can.lock, &info.can.delete, &info.indexed, &info.hidden, &info.RowSecurity, &info.child, &info.OwnMarks,
			&info.unique.others, &info.unique.indexes, &info.hasRowChecks)

	switch {
	case err != nil:
		return fmt.Errorf("inspect the server and the table: %w", err)
	case info.Version < minServerVersion:
		return &postgres.FatalError{
			Reason: fmt.Sprintf("PostgreSQL %d.%d is too old", info.Version/10000, info.Version%10000),
			Remedy: "walrelay needs PostgreSQL 14 or newer",
		}
	}

	return nil
}

// commands returns the commands that the relay runs on the outbox, dead-letter and state tables, as
// pg_policy.polcmd codes: r is SELECT, a INSERT, w UPDATE and d DELETE.
func (o *Outbox) commands() []string {
	switch {
	case !o.ChangesRows():
		if o.KeepsDeadLetters {
			return []string{"", "rawd", "raw"}
		}
		return []string{"", "", "raw"}
	case o.AfterPublish == checkpoint.Delete:
		return []string{"rwd", "rawd", "raw"}
	}
	return []string{"rw", "rawd", "raw"}
}

// HasColumn reports whether the table has the column.
func (info Info) HasColumn(column string) bool {
	return slices.ContainsFunc(info.Columns, func(c decoder.Column) bool { return c.Name == column })
}

// HasSameColumns reports whether the table still has the columns that info describes.
func (info Info) HasSameColumns(ctx context.Context, conn *pgx.Conn) (bool, error) {
	return info.QueueSameColumns(ctx, postgres.NewBatch(conn))()
}

// QueueSameColumns is HasSameColumns in a batch.
func (info Info) QueueSameColumns(ctx context.Context, b *postgres.Batch) func() (bool, error) {
	read := queueColumns(ctx, b, info.TableOID)
	return func() (bool, error) {
		columns, err := read()
		return slices.Equal(columns, info.Columns), err
	}
}

// queueColumns resolves a domain to the type at the end of its chain of base types, as pgoutput does.
func queueColumns(ctx context.Context, b *postgres.Batch, table uint32) func() ([]decoder.Column, error) {
	rows := b.Query(ctx, `/* walrelay:columns */
WITH RECURSIVE base AS (
  SELECT a.attnum, a.attname, t.oid AS type, t.typbasetype FROM pg_attribute a JOIN pg_type t ON t.oid = a.atttypid
  WHERE a.attrelid = $1 AND a.attnum > 0 AND NOT a.attisdropped
  UNION ALL
  SELECT b.attnum, b.attname, t.oid, t.typbasetype FROM base b JOIN pg_type t ON t.oid = b.typbasetype
)
SELECT attname::text, type FROM base WHERE typbasetype = 0 ORDER BY attnum`, table)

	return func() ([]decoder.Column, error) {
		var columns []decoder.Column
		var c decoder.Column
		if err := rows.ForEach([]any{&c.Name, &c.TypeOID}, func() error { columns = append(columns, c); return nil }); err != nil {
			return nil, fmt.Errorf("read the table's columns: %w", err)
		}
		return columns, nil
	}
}
