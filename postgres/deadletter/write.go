package deadletter

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// A dead letter stores each value of its row in the corresponding column. If the outbox has gained a
// column, or a type has changed, the value goes to the JSON column letter_rest in PostgreSQL's text
// format. That column has three objects:
//
//   - "columns" holds the values of unmapped columns, by column name.
//   - "event" holds those of mapped columns by field, so that they survive a rename. A bytea value
//     is hexadecimal, and its field has the suffix "_hex".
//   - "fields" gives the field of each column in "event", in case the mapping changes.
//
// If a deleted row predates a column, "record" holds its whole record. If that lacks the payload or
// the aggregate id, it is in "message" instead, and "missing" shows which: see keepRecordSQL. The same
// applies to an existing row whose payload a migration has not copied.
//
// A logical message has another layout: see messageRest.

// mapping pairs a configured outbox column with its field in letter_rest.
type mapping struct{ column, field string }

func mappings(c outbox.Columns) []mapping {
	return []mapping{
		{c.ID, "id"}, {c.EventID, "event_id"}, {c.AggregateType, "aggregate_type"}, {c.AggregateID, "aggregate_id"}, {c.EventType, "event_type"},
		{c.Payload, "payload"}, {c.Headers, "headers"}, {c.Topic, "topic"}, {c.PartitionKey, "partition_key"}, {c.CreatedAt, "created_at"},
	}
}

// fieldOf returns the field to which a whole column is mapped, or "".
func (s *Schema) fieldOf(column string) string {
	for _, m := range mappings(s.names) {
		if m.column == column {
			return m.field
		}
	}
	return ""
}

// isVerbatim reports whether a column's bytes are published as they are, even if it is bytea.
func (s *Schema) isVerbatim(column string) bool {
	return column != decoder.MessageMarker && (column == s.names.Payload || column == s.names.Headers || column == s.names.PartitionKey)
}

// storedName returns the name of an outbox column in letter_rest. The name of its dead-letter column
// is preferred, because it survives a rename.
func (s *Schema) storedName(column string) string { return cmp.Or(s.pairs[column].Name, column) }

// printSQL returns a value as PostgreSQL sends it. A cast to text differs from that for some types,
// such as boolean, char(n) and inet.
func printSQL(value string) string {
	return fmt.Sprintf("case when num_nonnulls(%[1]s) = 1 then concat(%[1]s) end", value)
}

func isInteger(oid uint32) bool {
	return oid == pgtype.Int2OID || oid == pgtype.Int4OID || oid == pgtype.Int8OID
}

func isTimestamp(oid uint32) bool { return oid == pgtype.TimestampOID || oid == pgtype.TimestamptzOID }

// keepsPrecision reports whether one timestamp type has all the fractional digits of another. The name of a domain does not show them.
func keepsPrecision(from, to string) bool {
	needed, _ := precisionOf(from)
	available, known := precisionOf(to)
	return known && available >= needed
}

func precisionOf(typ string) (digits int, known bool) {
	const maxDigits = 6
	if _, err := fmt.Sscanf(typ, "timestamp(%d)", &digits); err == nil {
		return digits, true
	}
	return maxDigits, strings.HasPrefix(typ, "timestamp with")
}

// switchZoneSQL converts between timestamp and timestamptz, in the database's time zone.
func switchZoneSQL(value string) string {
	return "(" + value + " AT TIME ZONE (SELECT reset_val FROM pg_settings WHERE name = 'TimeZone'))"
}

// convertSQL converts a value of outbox column a to the type of dead-letter column l. It returns ""
// if the conversion could lose data.
func convertSQL(value string, a, l attribute) string {
	switch {
	case a.Type == l.Type, l.OID == pgtype.Int8OID && isInteger(a.OID):
		return value
	case isTimestamp(a.OID) && isTimestamp(l.OID) && a.OID != l.OID:
		return switchZoneSQL(value)
	case isTimestamp(a.OID) && a.OID == l.OID && keepsPrecision(a.Type, l.Type):
		return value
	case l.OID == pgtype.TextOID && a.OID != pgtype.ByteaOID, l.OID == pgtype.JSONOID && a.OID == pgtype.JSONBOID:
		return "(" + printSQL(value) + ")::" + l.Type
	}
	return ""
}

// jsonObject builds the SQL for one object in letter_rest.
type jsonObject struct{ keys, values []string }

func (o *jsonObject) add(key, value string) {
	o.keys = append(o.keys, postgres.Literal(key))
	o.values = append(o.values, value)
}

func (o *jsonObject) sql() string {
	return fmt.Sprintf("json_object(array[%s]::text[], array[%s]::text[])", strings.Join(o.keys, ", "), strings.Join(o.values, ", "))
}

// writeColumns returns the SQL that copies outbox row w.o. Values without a compatible column go to letter_rest.
func (s *Schema) writeColumns(table outbox.Table, messages bool) (w settle.DeadLetterColumns) {
	w.ID = s.pairs[s.names.ID].Name
	w.EventID = cmp.Or(s.pairs[s.names.EventID].Name, s.pairs[s.names.ID].Name)

	var event, fields, others jsonObject
	for _, a := range s.outbox {
		value := "(w.o)." + postgres.Ident(a.Name)
		l, paired := s.pairs[a.Name]
		converted := ""
		if paired {
			converted = convertSQL(value, a, l)
		}

		if _, ok := s.messageColumn(a); messages && ok {
			converted = fmt.Sprintf("case when %s then (w.record::json ->> %s)::%s else %s end", isMessageSQL, postgres.Literal(a.Name), l.Type, converted)
		}

		switch field := s.fieldOf(a.Name); {
		case converted != "":
			w.Names = append(w.Names, postgres.Ident(l.Name))
			w.Values = append(w.Values, converted)
		case a.Name == s.names.PublishedAt:
		case field == "":
			others.add(s.storedName(a.Name), printSQL(value))
		case a.OID == pgtype.ByteaOID:
			fields.add(s.storedName(a.Name), postgres.Literal(field))
			event.add(field+"_hex", "encode("+value+", 'hex')")
		default:
			fields.add(s.storedName(a.Name), postgres.Literal(field))
			event.add(field, printSQL(value))
		}
	}

	rest := "null"
	if len(event.keys)+len(others.keys) > 0 {
		rest = fmt.Sprintf("json_build_object('event', %s, 'fields', %s, 'columns', %s)", event.sql(), fields.sql(), others.sql())
	}
	rest = s.confirmNullsSQL(s.keepRecordSQL(rest))
	if messages {
		rest = fmt.Sprintf("case when %s then (w.record::json ->> '%s')::json else %s end", isMessageSQL, decoder.MessageMarker, rest)
	}

	w.Names = append(w.Names, "letter_rest")
	w.Values = append(w.Values, rest)
	w.Key = "w.key"
	w.Prepare = s.prepare
	w.Explain = s.explainRebuild
	w.FromRecord = s.fromRecordSQL(table)
	return w
}

// fromRecordSQL returns the expression that rebuilds an outbox row from w.record, a JSON object of
// values in text format. It casts a row literal, because json_populate_record would not parse the
// text of a JSON column.
//
// The literal is positional, and a migration can reorder the columns during a session, so the statement looks up their order.
func (s *Schema) fromRecordSQL(table outbox.Table) string {
	names := fmt.Sprintf("array(select attname::text from pg_attribute where attrelid = %s::regclass and attnum > 0 and not attisdropped order by attnum)",
		postgres.Literal(table.SQL()))

	return fmt.Sprintf(`(select '(' ||
		string_agg(coalesce('"' || replace(replace(r.value, chr(92), repeat(chr(92), 2)), '"', '""') || '"', ''), ',' order by c.n) || ')'
		from unnest(%s) with ordinality c (name, n) left join json_each_text(w.record::json) r on r.key = c.name
		  and (c.name in (%s, %s) or (select not %s)))::%s`,
		names, postgres.Literal(s.names.ID), postgres.Literal(s.names.EventID), isMessageSQL, table.SQL())
}
