package deadletter

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/checkpoint"
	"walrelay/decoder"
	"walrelay/internal/postgres"
	"walrelay/internal/table"
	"walrelay/outbox"
)

// attribute is a pg_attribute row of the outbox or its dead-letter table.
type attribute struct {
	Outbox  bool
	Number  int // attnum, which survives a rename and is never reused
	Name    string
	OID     uint32 // type, or the base type of a domain
	Type    string // SQL name of the type
	Dropped bool
}

// readAttributes returns the columns of both tables in attnum order.
func (d Store) readAttributes(ctx context.Context, conn *pgx.Conn) (table, letters []attribute, err error) {
	rows := postgres.Query(ctx, conn, `/* walrelay:letter-columns */
SELECT a.attrelid = to_regclass($1), a.attnum::int, a.attname::text, coalesce(CASE WHEN t.typtype = 'd' THEN t.typbasetype ELSE t.oid END, 0), coalesce(format_type(t.oid, a.atttypmod), ''), a.attisdropped
FROM pg_attribute a LEFT JOIN pg_type t ON t.oid = a.atttypid WHERE a.attrelid IN (to_regclass($1), to_regclass($2)) AND a.attnum > 0 ORDER BY a.attnum`,
		d.outbox.Table.SQL(), d.outbox.Table.DeadLetters().SQL())
	var a attribute
	err = rows.ForEach([]any{&a.Outbox, &a.Number, &a.Name, &a.OID, &a.Type, &a.Dropped}, func() error {
		if a.Outbox {
			table = append(table, a)
		} else {
			letters = append(letters, a)
		}
		return nil
	})
	if err != nil {
		err = fmt.Errorf("read the columns of %s: %w", d.outbox.Table.DeadLetters(), err)
	}
	return table, letters, err
}

// matchColumns maps the name of each outbox column to its dead-letter column.
//
// The dead-letter table starts with the columns that the outbox had at its creation, in the same
// order. A column that was renamed since is therefore matched by position, unless a matching name
// contradicts that. Positions are tried with and without dropped columns, because the drop may have
// preceded the creation. If neither fits, for example in a recreated outbox, only names are
// matched.
func matchColumns(table, letters []attribute) map[string]attribute {
	named, copied := map[string]attribute{}, len(letters)
	for i, l := range letters {
		if l.Name == "letter" {
			copied = i
		}
		if !l.Dropped {
			named[l.Name] = l
		}
	}
	left := slices.DeleteFunc(slices.Clone(table), func(a attribute) bool { return a.Dropped })
	pairs := map[string]attribute{}
	for _, a := range left {
		if l, ok := named[a.Name]; ok && !strings.HasPrefix(a.Name, "letter_") && a.Name != "letter" {
			pairs[a.Name] = l
		}
	}
positions:
	for _, order := range [][]attribute{table, left} {
		if len(order) < copied {
			continue
		}
		renamed := map[string]attribute{}
		for i, l := range letters[:copied] {
			a := order[i]
			if _, same := pairs[l.Name]; same && !l.Dropped && (a.Dropped || a.Name != l.Name) {
				continue positions
			}
			if _, known := pairs[a.Name]; !known && !a.Dropped && !l.Dropped {
				renamed[a.Name] = l
			}
		}
		for name, l := range renamed {
			pairs[name] = l
		}
		break
	}
	return pairs
}

// mapping pairs a configured outbox column with its key in the JSON column letter_rest, which
// stores the value if the dead-letter table has no compatible column.
type mapping struct{ column, key string }

func mappings(c outbox.Columns) []mapping {
	return []mapping{{c.ID, "id"}, {c.EventID, "event_id"}, {c.AggregateType, "aggregate_type"}, {c.AggregateID, "aggregate_id"}, {c.EventType, "event_type"},
		{c.Payload, "payload"}, {c.Headers, "headers"}, {c.Topic, "topic"}, {c.PartitionKey, "partition_key"}, {c.CreatedAt, "created_at"}}
}

// convertSQL converts a value of outbox column a to the type of dead-letter column l. It returns ""
// if the conversion could lose data.
func convertSQL(value string, a, l attribute) string {
	number := []uint32{pgtype.Int2OID, pgtype.Int4OID, pgtype.Int8OID}
	time := []uint32{pgtype.TimestampOID, pgtype.TimestamptzOID}
	switch {
	case a.Type == l.Type, l.OID == pgtype.Int8OID && slices.Contains(number, a.OID):
		return value
	case slices.Contains(time, l.OID) && slices.Contains(time, a.OID): // between timestamp and timestamptz
		return "(" + value + " AT TIME ZONE (SELECT reset_val FROM pg_settings WHERE name = 'TimeZone'))"
	case l.OID == pgtype.TextOID && a.OID != pgtype.ByteaOID, l.OID == pgtype.JSONOID && a.OID == pgtype.JSONBOID:
		return value + "::" + l.Type
	}
	return ""
}

// jsonObject builds the SQL for one object in letter_rest.
type jsonObject struct{ keys, values []string }

func (r *jsonObject) add(key, value string) {
	r.keys, r.values = append(r.keys, postgres.Literal(key)), append(r.values, value)
}

func (r *jsonObject) sql() string {
	return fmt.Sprintf("json_object(array[%s]::text[], array[%s]::text[])", strings.Join(r.keys, ", "), strings.Join(r.values, ", "))
}

// writeColumns returns the SQL that copies an outbox row. Values without a compatible column go to
// letter_rest. If an older table lacks that column, they use PostgreSQL's assignment cast or are
// omitted.
func (t *Schema) writeColumns(c outbox.Columns, table []attribute) (w checkpoint.DeadLetterColumns) {
	w.ID, w.EventID = t.pairs[c.ID].Name, cmp.Or(t.pairs[c.EventID].Name, t.pairs[c.ID].Name)
	var event, others jsonObject
	for _, a := range table {
		if a.Dropped {
			continue
		}
		value := "(w.o)." + pgx.Identifier{a.Name}.Sanitize()
		l, exists := t.pairs[a.Name]
		converted := ""
		if exists {
			if converted = convertSQL(value, a, l); converted == "" && !t.hasRest {
				converted = value
			}
		}
		at := slices.IndexFunc(mappings(c), func(r mapping) bool { return r.column == a.Name })
		switch {
		case converted != "":
			w.Names, w.Values = append(w.Names, pgx.Identifier{l.Name}.Sanitize()), append(w.Values, converted)
		case !t.hasRest || a.Name == c.PublishedAt:
		case at < 0:
			others.add(a.Name, value+"::text")
		case a.OID == pgtype.ByteaOID:
			event.add("payload_hex", "encode("+value+", 'hex')")
		default:
			event.add(mappings(c)[at].key, value+"::text")
		}
	}
	if len(event.keys)+len(others.keys) > 0 {
		w.Names = append(w.Names, "letter_rest")
		w.Values = append(w.Values, fmt.Sprintf("json_build_object('event', %s, 'columns', %s)", event.sql(), others.sql()))
	}
	w.Key = "coalesce(" + t.keySQL(table, c.PartitionKey) + ", " + t.keySQL(table, c.AggregateID) + ")"
	if !t.shard.Whole() {
		w.InStream = t.shard.OwnsSQL(w.Key)
	}
	return w
}

// keySQL returns the expression for a key column or JSON path of row w.o, as text. A path in an
// undecodable row yields NULL, unless the key decides the shard: it is then in a jsonb column.
func (t *Schema) keySQL(table []attribute, name string) string {
	var columns []decoder.Column
	for _, a := range table {
		if !a.Dropped {
			columns = append(columns, decoder.Column{Name: a.Name, TypeOID: a.OID})
		}
	}
	at, path := decoder.Locate(columns, name)
	if at < 0 {
		return "null"
	}
	value := "(w.o)." + pgx.Identifier{columns[at].Name}.Sanitize()
	if path == nil {
		return value + "::text"
	}
	if columns[at].TypeOID == pgtype.ByteaOID {
		value = "convert_from(" + value + ", 'UTF8')"
	}
	for i := range path {
		path[i] = postgres.Literal(path[i])
	}
	value = fmt.Sprintf("%s::jsonb #>> array[%s]", value, strings.Join(path, ", "))
	if !t.shard.Whole() {
		return value
	}
	return "case when w.code is distinct from 'undecodable' then " + value + " end"
}

// valueSQL returns the expression that reads an outbox column from the dead letter with the given
// alias. Its type is text, or bytea for the payload if the table has letter_rest.
func (t *Schema) valueSQL(alias, of string) string {
	switch stored := alias + "." + postgres.Ident(t.Writes.ID) + "::text"; {
	case of == storedGeneration:
		return postgres.Literal(generationPrefix) + " || " + generationSQL(alias, "0")
	case of == storedID:
		return stored
	case of == t.names.ID && t.Writes.Displace:
		return "coalesce(" + alias + ".letter_rest ->> 'row_id', " + stored + ")"
	}
	own, rest := "", ""
	if l, ok := t.pairs[of]; ok {
		own = alias + "." + pgx.Identifier{l.Name}.Sanitize()
	}
	key := ""
	if at := slices.IndexFunc(mappings(t.names), func(r mapping) bool { return r.column == of }); at >= 0 {
		key = mappings(t.names)[at].key
	}
	switch {
	case t.hasRest && key == "":
		rest = fmt.Sprintf("%s.letter_rest #>> array['columns', %s]", alias, postgres.Literal(of))
	case t.hasRest:
		rest = fmt.Sprintf("%s.letter_rest #>> '{event,%s}'", alias, key)
	}
	switch {
	case key == "payload" && t.hasRest:
		all := []string{"convert_to(" + rest + ", 'UTF8')", fmt.Sprintf("decode(%s.letter_rest #>> '{event,payload_hex}', 'hex')", alias)}
		if own != "" && t.pairs[of].OID != pgtype.ByteaOID {
			own = "convert_to(" + own + "::text, 'UTF8')"
		}
		if own != "" {
			all = append([]string{own}, all...)
		}
		return "coalesce(" + strings.Join(all, ", ") + ")"
	case own == "" && rest == "":
		return "null::text"
	case own == "":
		return rest
	case rest == "":
		return own + "::text"
	}
	return "coalesce(" + own + "::text, " + rest + ")"
}

// rowColumns returns the columns copied from the outbox, and whether letter_rest exists.
func (t *Schema) rowColumns() (names []string, rest bool) { return t.own, t.hasRest }

// columnFor returns the column name under which a letter_rest key is displayed.
func (t *Schema) columnFor(key string) string {
	for _, r := range mappings(t.names) {
		if l, ok := t.pairs[r.column]; ok && r.key == key {
			return l.Name
		} else if r.key == key {
			return r.column
		}
	}
	return key
}

// eventColumns returns the columns that are decoded from a dead letter, under their outbox names.
func (t *Schema) eventColumns(table []attribute) (columns []decoder.Column) {
	for _, r := range mappings(t.names) {
		if slices.ContainsFunc(columns, func(c decoder.Column) bool { return c.Name == r.column }) {
			continue // two settings may name one column
		}
		if r.column == decoder.None {
			continue // unmapped, even if an earlier release has created a column of that name
		}
		oid := uint32(pgtype.TextOID)
		l, exists := t.pairs[r.column]
		if !exists {
			at := slices.IndexFunc(table, func(a attribute) bool { return a.Name == r.column && !a.Dropped })
			if at < 0 || !t.hasRest {
				continue
			}
			l = table[at]
		}
		switch r.key {
		case "payload":
			if oid = l.OID; t.hasRest {
				oid = pgtype.ByteaOID
			}
		case "id", "event_id", "headers", "created_at":
			oid = l.OID
		}
		columns = append(columns, decoder.Column{Name: r.column, TypeOID: oid})
	}
	for _, name := range t.extra {
		if l, exists := t.pairs[name]; exists && !slices.ContainsFunc(columns, func(c decoder.Column) bool { return c.Name == name }) {
			columns = append(columns, decoder.Column{Name: name, TypeOID: l.OID})
		}
	}
	return columns
}

// Projection returns the SQL that reads events from the dead-letter table. It omits payload and
// headers if together they exceed limit bytes.
func (t *Schema) Projection(limit int) table.Projection {
	var names, list, stored, weights []string
	heavy := func(column string) {
		stored = append(stored, "coalesce(pg_column_size("+column+"), 0)")
		weights = append(weights, "coalesce(octet_length(o."+column+"::text), 0)")
	}
	for _, c := range t.Columns {
		large := c.Name == t.names.Payload || c.Name == t.names.Headers
		if l, ok := t.pairs[c.Name]; ok {
			names = append(names, pgx.Identifier{l.Name}.Sanitize())
			if large {
				heavy(pgx.Identifier{l.Name}.Sanitize())
			}
		}
		value := t.valueSQL("o", c.Name)
		if large {
			value = "case when l.large then null else " + value + " end"
		}
		list = append(list, value)
	}
	if t.hasRest {
		names = append(names, "letter_rest")
		heavy("letter_rest")
	}
	return table.Projection{
		Names: strings.Join(names, ", "), Stored: strings.Join(stored, " + "), List: strings.Join(list, ", "),
		Large: fmt.Sprintf("o.stored > %d and %s > %d", limit/table.MaxCompression, strings.Join(weights, " + "), limit),
	}
}
