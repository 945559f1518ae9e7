package catalog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// Shape lists the properties of one of the relay's own tables that its statements rely on, and that
// are lost if an ORM rebuilds the table from its own description, such as Rails' schema.rb.
type Shape struct {
	Table    string            // quoted name
	Key      []string          // the primary key
	Identity bool              // the only column of Key is generated
	Unique   []string          // optional second unique key; any other is accepted, because columns can be renamed
	Defaults map[string]string // SQL expressions by column
	Prefix   string            // time columns with this prefix have a time zone
	Marker   string            // optional; a table without this column is not the relay's, and is never repaired
}

// Damage is the difference between a table and its Shape. It is zero if they agree.
type Damage struct {
	problems []string
	SQL      string // repairs the table and keeps its rows
}

func (d Damage) String() string { return strings.Join(d.problems, "; ") }

// definition is what the catalog holds about a table.
type definition struct {
	columns     []string
	withDefault []string
	withoutZone []string
	keys        [][]string // the sorted columns of each index that ON CONFLICT can use
}

// Check compares the table with the shape. It needs no privilege on the table. A missing table or column
// is no damage, because a migration creates it.
func (s Shape) Check(ctx context.Context, conn *pgx.Conn) (Damage, error) {
	return s.QueueCheck(ctx, postgres.NewBatch(conn))()
}

// QueueCheck is Check in a batch.
func (s Shape) QueueCheck(ctx context.Context, b *postgres.Batch) func() (Damage, error) {
	rows := b.Query(ctx, `/* walrelay:own-shape */
SELECT array_agg(attname::text), array_agg(attname::text) FILTER (WHERE atthasdef OR attidentity <> ''),
       array_agg(attname::text ORDER BY attnum) FILTER (WHERE atttypid = 'timestamp'::regtype),
       (SELECT json_agg(ARRAY(SELECT k.attname FROM pg_attribute k WHERE k.attrelid = i.indrelid AND k.attnum = ANY (i.indkey) ORDER BY 1))
        FROM pg_index i WHERE i.indrelid = a.attrelid AND i.indisunique AND i.indisvalid AND i.indimmediate AND i.indpred IS NULL)
FROM pg_attribute a WHERE attrelid = to_regclass($1) AND attnum > 0 AND NOT attisdropped GROUP BY attrelid`,
		s.Table)

	return func() (Damage, error) {
		var t definition
		err := rows.Scan(&t.columns, &t.withDefault, &t.withoutZone, &t.keys)
		switch {
		case errors.Is(err, pgx.ErrNoRows):
			return Damage{}, nil
		case err != nil:
			return Damage{}, fmt.Errorf("read the definition of %s: %w", s.Table, err)
		}
		return s.compare(t), nil
	}
}

func (s Shape) compare(t definition) (d Damage) {
	if s.Marker != "" && !slices.Contains(t.columns, s.Marker) {
		return d
	}

	add := func(problem string, actions ...string) {
		d.problems = append(d.problems, problem)
		d.SQL += fmt.Sprintf("ALTER TABLE %s\n  %s;\n", s.Table, strings.Join(actions, ",\n  "))
	}

	// One statement converts all columns, because an index that compares two of them cannot be rebuilt
	// while their types differ. The relay's sessions wrote the values in UTC.
	var times, conversions []string
	for _, name := range t.withoutZone {
		if strings.HasPrefix(name, s.Prefix) {
			times = append(times, name)
			conversions = append(conversions, fmt.Sprintf("ALTER %[1]s TYPE timestamptz USING %[1]s AT TIME ZONE 'UTC'", postgres.Ident(name)))
		}
	}

	if len(times) > 0 {
		add("no time zone in "+strings.Join(times, ", "), conversions...)
	}

	for _, name := range slices.Sorted(maps.Keys(s.Defaults)) {
		if t.lacksDefault(name) {
			add("no default for "+name, fmt.Sprintf("ALTER %s SET DEFAULT %s", postgres.Ident(name), s.Defaults[name]))
		}
	}

	key := slices.Sorted(slices.Values(s.Key))
	otherKeys := slices.DeleteFunc(slices.Clone(t.keys), func(k []string) bool { return slices.Equal(k, key) })
	if len(otherKeys) == len(t.keys) && t.has(s.Key) {
		add("no unique key on "+strings.Join(s.Key, ", "), "ADD UNIQUE ("+postgres.IdentList(s.Key)+")") // an ORM may have added its own primary key
	}
	if len(s.Unique) > 0 && len(otherKeys) == 0 && t.has(s.Unique) {
		add("no unique key on "+strings.Join(s.Unique, ", "), "ADD UNIQUE ("+postgres.IdentList(s.Unique)+")")
	}

	if name := s.Key[0]; s.Identity && t.lacksDefault(name) {
		column := postgres.Ident(name)
		add(name+" is not an identity column", "ALTER "+column+" SET NOT NULL", "ALTER "+column+" ADD GENERATED ALWAYS AS IDENTITY")
		d.SQL += fmt.Sprintf("DO $walrelay$ BEGIN PERFORM setval(pg_get_serial_sequence(%s, %s), max(%s)) FROM %s; END $walrelay$;\n",
			postgres.Literal(s.Table), postgres.Literal(name), column, s.Table)
	}

	return d
}

func (d definition) has(columns []string) bool {
	return !slices.ContainsFunc(columns, func(name string) bool { return !slices.Contains(d.columns, name) })
}

func (d definition) lacksDefault(column string) bool {
	return slices.Contains(d.columns, column) && !slices.Contains(d.withDefault, column)
}
