package marking

import (
	"context"
	"fmt"
	"hash/crc32"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// objectName appends a suffix to a table's name. If that must be shortened, a checksum keeps the names of partitions distinct.
func objectName(name, suffix string) string {
	if len(name)+len(suffix) > outbox.NameLimit {
		suffix = fmt.Sprintf("_%08x%s", crc32.ChecksumIEEE([]byte(name)), suffix)
	}
	return outbox.Suffixed(name, suffix)
}

// readIndexes finds the missing indexes: on the row id, by which rows are marked, and on the pending rows.
func (s *survey) readIndexes(ctx context.Context) error {
	o := &s.marks
	f := &s.inputs
	info, err := o.Describe(ctx, s.conn)
	if err != nil {
		return err
	}
	if !info.HasKeyIndex() {
		if err := s.addIndex(ctx, "index the row id", "_walrelay_id", "("+postgres.Ident(o.Columns.ID)+")"); err != nil {
			return err
		}
	}

	pending := info.Model.PendingSQL("")
	if pending == "true" {
		pending = postgres.Ident(o.Columns.PublishedAt) + " IS NULL"
	}

	if f.addPublishedAt == "" && !f.addOrder {
		if missing, err := o.MissingPollIndex(ctx, s.conn, info); missing == "" {
			return err
		}
	}

	suffix := "_walrelay_pending"
	columns := postgres.Ident(o.Columns.ID)
	if f.addOrder || info.Model.HasOrderColumn() {
		// The second column orders the pending rows that predate the first.
		suffix = "_walrelay_ordered"
		switch {
		case info.Model.HasIntegerID():
			columns = table.OrderColumn + ", " + columns
		case f.addCreatedAt != "" || info.HasColumn(o.Columns.CreatedAt):
			columns = table.OrderColumn + ", " + postgres.Ident(o.Columns.CreatedAt)
		default:
			columns = table.OrderColumn
		}
	}

	return s.addIndex(ctx, "index the pending rows", suffix, "("+columns+") WHERE "+pending)
}

// addIndex plans an index, without the parts that an earlier run has built.
func (s *survey) addIndex(ctx context.Context, title, suffix, definition string) error {
	relations, err := postgres.Collect(postgres.Query(ctx, s.conn, `
SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind = 'r' AND (c.oid = $1 OR c.oid IN (SELECT relid FROM pg_partition_tree($1::oid::regclass))) ORDER BY 1, 2`, s.info.TableOID),
		pgx.RowToStructByPos[outbox.Table])
	if err != nil {
		return fmt.Errorf("list the partitions of %s: %w", s.outbox.Table, err)
	}

	name := objectName(s.outbox.Table.Name, suffix)
	_, valid, err := s.readIndex(ctx, s.outbox.Table, name)
	if err != nil {
		return err
	}
	if valid {
		return nil
	}

	i := index{title: title, name: postgres.Ident(name), definition: definition}
	for _, on := range relations {
		b := build{on: on, name: objectName(on.Name, suffix)}
		exists, valid, err := s.readIndex(ctx, on, b.name)
		if err != nil {
			return err
		}
		if !valid {
			b.leftover = exists
			i.builds = append(i.builds, b)
		}
	}

	s.inputs.indexes = append(s.inputs.indexes, i)
	return nil
}

func (s *survey) readIndex(ctx context.Context, on outbox.Table, name string) (exists, valid bool, err error) {
	err = postgres.Query(ctx, s.conn, `SELECT count(*) > 0, coalesce(bool_and(indisvalid), false) FROM pg_index
WHERE indrelid = to_regclass($1) AND indexrelid = to_regclass($2)`, on.SQL(), outbox.Table{Schema: on.Schema, Name: name}.SQL()).Scan(&exists, &valid)
	if err != nil {
		err = fmt.Errorf("look up index %q: %w", name, err)
	}
	return exists, valid, err
}
