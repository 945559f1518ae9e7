// Package inspect finds the outbox tables of an existing database, proposes settings for them and
// previews their Kafka records. It is read-only.
package inspect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/searchpath"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// Limits on the sample: rows per table, and characters per value.
const (
	sampleRows  = 50
	sampleChars = 8192
)

// tablesSQL returns one row per column, for the named table or, if $2 is empty, for all tables
// except partitions.
const tablesSQL = `/* walrelay:inspect */
SELECT n.nspname::text, c.relname::text, c.relkind::text, a.attname::text,
       format_type(CASE WHEN t.typtype = 'd' THEN t.typbasetype ELSE t.oid END, CASE WHEN t.typtype = 'd' THEN t.typtypmod ELSE a.atttypmod END),
       a.attnotnull, a.attidentity <> '', a.attgenerated <> '', coalesce(pg_get_expr(d.adbin, d.adrelid), ''),
       ARRAY(SELECT enumlabel::text FROM pg_enum e WHERE e.enumtypid IN (t.oid, t.typbasetype) ORDER BY enumsortorder),
       ARRAY(SELECT pg_get_constraintdef(k.oid) FROM pg_constraint k WHERE k.contype = 'c' ` +
	`AND (k.conrelid = c.oid AND k.conkey = ARRAY[a.attnum] OR k.contypid = t.oid AND t.typtype = 'd') ORDER BY k.conname)
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped
JOIN pg_type t ON t.oid = a.atttypid LEFT JOIN pg_attrdef d ON d.adrelid = c.oid AND d.adnum = a.attnum
WHERE c.relkind IN ('r', 'p', 'v', 'm', 'f') AND c.relpersistence <> 't' AND n.nspname <> 'information_schema' AND n.nspname NOT LIKE 'pg\_%'
  AND CASE WHEN $2 = '' THEN NOT c.relispartition AND c.relkind IN ('r', 'p') ELSE n.nspname = $1 AND c.relname = $2 END
ORDER BY n.nspname, c.relname, a.attnum`

// checksSQL reads multi-column CHECK constraints, which may tie a status value to a timestamp.
const checksSQL = `/* walrelay:inspect-checks */
SELECT n.nspname::text, c.relname::text, pg_get_constraintdef(k.oid) FROM pg_constraint k ` +
	`JOIN pg_class c ON c.oid = k.conrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE k.contype = 'c' AND cardinality(k.conkey) > 1 AND ($2 = '' OR n.nspname = $1 AND c.relname = $2)`

const indexesSQL = `/* walrelay:inspect-indexes */
SELECT n.nspname::text, c.relname::text, i.indisunique, i.indisprimary, coalesce(pg_get_expr(i.indpred, i.indrelid), ''),
       ARRAY(SELECT coalesce((SELECT attname::text FROM pg_attribute a WHERE a.attrelid = i.indrelid AND a.attnum = k.attnum), '')
             FROM unnest(i.indkey::int2[]) WITH ORDINALITY AS k (attnum, at) WHERE k.at <= i.indnkeyatts ORDER BY k.at)
FROM pg_index i JOIN pg_class c ON c.oid = i.indrelid JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE i.indisvalid AND n.nspname <> 'information_schema' AND n.nspname NOT LIKE 'pg\_%' AND ($2 = '' OR n.nspname = $1 AND c.relname = $2)`

// describe reads the catalog entries of one table, or of all tables if name is zero. With the
// application's search_path, types and expressions are printed as its authors wrote them.
func describe(ctx context.Context, conn *pgx.Conn, name outbox.Table) ([]guess.Table, error) {
	rows, _ := conn.Query(ctx, searchpath.WithUserPath(tablesSQL), name.Schema, name.Name) // ForEachRow returns the error

	var all []guess.Table
	var t guess.Table
	var c guess.Column
	var labels, checks []string
	_, err := pgx.ForEachRow(rows,
		[]any{&t.Name.Schema, &t.Name.Name, &t.Kind, &c.Name, &c.Type, &c.NotNull, &c.Identity, &c.Generated, &c.Default, &labels, &checks}, func() error {
			if len(all) == 0 || all[len(all)-1].Name != t.Name {
				all = append(all, t)
			}

			column := c
			last := &all[len(all)-1]
			column.Type = strings.TrimPrefix(column.Type, "pg_catalog.") // if another type hides it

			if column.Generated {
				column.Default = ""
			}
			if len(labels) > 0 {
				column.Values = slices.Clone(labels)
			}

			for _, check := range checks {
				column.Values = append(column.Values, guess.AllowedValues(check)...)
			}

			last.Columns = append(last.Columns, column)
			return nil
		})
	if err != nil {
		return nil, fmt.Errorf("read the catalog: %w", err)
	}

	byName := make(map[outbox.Table]*guess.Table)
	for i := range all {
		byName[all[i].Name] = &all[i]
	}

	var check string
	rows, _ = conn.Query(ctx, searchpath.WithUserPath(checksSQL), name.Schema, name.Name)
	_, err = pgx.ForEachRow(rows, []any{&t.Name.Schema, &t.Name.Name, &check}, func() error {
		if owner := byName[t.Name]; owner != nil {
			owner.Checks = append(owner.Checks, check)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the constraints: %w", err)
	}

	var i guess.Index // each scan allocates its Columns anew
	rows, _ = conn.Query(ctx, searchpath.WithUserPath(indexesSQL), name.Schema, name.Name)
	_, err = pgx.ForEachRow(rows, []any{&t.Name.Schema, &t.Name.Name, &i.Unique, &i.Primary, &i.Where, &i.Columns}, func() error {
		if owner := byName[t.Name]; owner != nil {
			owner.Indexes = append(owner.Indexes, i)
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("read the indexes: %w", err)
	}

	return all, nil
}

// otherSlotSQL finds a logical slot, other than a relay's, that may stream table $1. A slot does not record its
// publications, so any publication of the table counts, except a relay's. Other plugins than pgoutput need none.
var otherSlotSQL = `/* walrelay:inspect-slots */
SELECT coalesce(min(slot_name::text), '') FROM pg_replication_slots
WHERE database = current_database() AND slot_name NOT LIKE 'walrelay%' AND slot_name <> $2 AND (plugin <> 'pgoutput' OR EXISTS (
  SELECT FROM pg_publication_tables WHERE pubname NOT LIKE 'walrelay%' AND pubname <> $3 AND (schemaname, tablename) IN (
    SELECT nspname, relname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE c.oid = ANY (` + table.TreeSQL("to_regclass($1)::oid") + `))))`

// findOtherSlot sets t.OtherSlot, unless no consumer can mistake the mark for its own: with delete, the relay writes none,
// and a mark that a relay already writes is the relay's.
func findOtherSlot(ctx context.Context, conn *pgx.Conn, t *guess.Table) error {
	if strings.EqualFold(t.Given["RELAY_AFTER_PUBLISH"], string(checkpoint.Delete)) {
		return nil
	}

	err := conn.QueryRow(ctx, otherSlotSQL, t.Name.SQL(), t.Given["REPLICATION_SLOT"], t.Given["REPLICATION_PUBLICATION"]).Scan(&t.OtherSlot)
	if err != nil && !postgres.IsPermissionDenied(err) {
		return fmt.Errorf("look for other slots: %w", err)
	}
	if t.OtherSlot == "" {
		return nil
	}

	leaders, _ := state.SettingsOf(&table.Outbox{Table: t.Name}).ReadRecords(ctx, conn, table.Info{}) // after an error, the question remains
	if slices.ContainsFunc(leaders, func(r state.Record) bool { return r.Selection != state.Selection{} }) {
		t.OtherSlot = ""
	}
	return nil
}

// sample reads up to sampleRows rows and records their values in each column's Seen.
func sample(ctx context.Context, conn *pgx.Conn, t *guess.Table) error {
	list := make([]string, len(t.Columns))
	values := make([]*string, len(t.Columns))
	into := make([]any, len(t.Columns))
	for i, c := range t.Columns {
		list[i] = fmt.Sprintf("left(%s::text, %d)", pgx.Identifier{c.Name}.Sanitize(), sampleChars)
		into[i] = &values[i]
	}

	sql := fmt.Sprintf("/* walrelay:inspect-rows */ SELECT %s FROM %s LIMIT %d", strings.Join(list, ", "), t.Name.SQL(), sampleRows)
	rows, _ := conn.Query(ctx, sql) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, into, func() error {
		for i, v := range values {
			addSample(&t.Columns[i], v)
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("sample the rows of %s: %w", t.Name, err)
	}
	return nil
}

func addSample(c *guess.Column, value *string) {
	one := guess.Count{Null: value == nil, Rows: 1}
	if value != nil {
		if utf8.RuneCountInString(*value) == sampleChars {
			return // truncated, so it would look like invalid JSON
		}
		one.Value = *value
	}

	for i := range c.Seen {
		if c.Seen[i].Value == one.Value && c.Seen[i].Null == one.Null {
			c.Seen[i].Rows++
			return
		}
	}

	c.Seen = append(c.Seen, one)
}
