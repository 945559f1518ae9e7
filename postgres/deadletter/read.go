package deadletter

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// A dead letter is read as an outbox row: under the outbox's column names, and with the text that
// PostgreSQL would send for that row. The decoder and the router then treat both alike.

// byteaPrefix marks a value that was bytea before the type of its column changed, and may not be valid text.
// It is random, like a MIME boundary, so that other values need no escaping.
var byteaPrefix = rand.Text()

// readableColumns returns every column that a dead letter can provide.
func (s *Schema) readableColumns() (columns []decoder.Column) {
	for _, a := range s.outbox {
		columns = append(columns, decoder.Column{Name: a.Name, TypeOID: s.readType(a.Name)})
	}

	for _, name := range s.own {
		if _, exists := s.outboxColumn(name); !exists && s.pairs[name].Name == name {
			columns = append(columns, decoder.Column{Name: name, TypeOID: s.readType(name)})
		}
	}
	return columns
}

func (s *Schema) outboxColumn(name string) (attribute, bool) {
	at := slices.IndexFunc(s.outbox, func(a attribute) bool { return a.Name == name })
	if at < 0 {
		return attribute{}, false
	}
	return s.outbox[at], true
}

// readType returns the type as which a column is decoded. It differs from the type in the outbox only
// if that has changed, and older dead letters may not fit the new one.
func (s *Schema) readType(name string) uint32 {
	a, exists := s.outboxColumn(name)
	l, paired := s.pairs[name]
	switch field := s.fieldOf(name); {
	case !paired, isInteger(a.OID) && isInteger(l.OID):
		return a.OID
	case !exists, field == "id", field == "event_id":
		return l.OID
	case l.OID == pgtype.ByteaOID && (field == "payload" || field == "headers" || field == "partition_key"):
		return l.OID
	case l.OID == pgtype.TextOID && field == "payload" && (a.OID == pgtype.JSONOID || a.OID == pgtype.JSONBOID):
		return l.OID
	}
	return a.OID
}

// valueSQL returns the expression, of type text, that reads one of Columns from the dead letter with
// the given alias.
func (s *Schema) valueSQL(alias, name string) string {
	id := alias + "." + postgres.Ident(s.Writes.ID) + "::text"
	switch {
	case name == storedGeneration:
		return postgres.Literal(generationPrefix) + " || " + generationSQL(alias, "0")
	case name == storedDefects:
		return s.defectsSQL(alias)
	case name == storedID:
		return id
	case name == s.names.ID && s.Writes.Displace:
		return "coalesce(" + alias + ".letter_rest ->> 'row_id', " + id + ")"
	case slices.Contains(routeColumns, name):
		return s.routeSQL(alias, name)
	}

	var sources []string // a value that an operator has written to the column takes precedence
	if l, paired := s.pairs[name]; paired {
		if l.OID != pgtype.TextOID || s.isVerbatim(name) {
			sources = append(sources, s.sentValueSQL(alias, name, l))
		}
		sources = append(sources, ownSQL(alias+"."+postgres.Ident(l.Name), l.OID, s.readType(name)))
	}

	if s.forCopies && name == s.payloadColumn() {
		sources = append(sources, ownSQL(invalidMessageSQL(alias), pgtype.TextOID, s.readType(name)))
	}

	sources = append(sources, s.restSQL(alias+".letter_rest", name)...)

	if _, paired := s.pairs[name]; !paired && name != s.names.PublishedAt {
		if a, exists := s.outboxColumn(name); exists {
			sources = append(sources, s.addedSQL(alias, a))
		}
	}

	return "coalesce(" + strings.Join(append(sources, "null::text"), ", ") + ")"
}

// ownSQL prints the value of a dead-letter column as a value of the wanted type.
func ownSQL(value string, stored, wanted uint32) string {
	switch {
	case stored == wanted:
	case isTimestamp(stored) && isTimestamp(wanted):
		value = switchZoneSQL(value)
	case wanted == pgtype.ByteaOID:
		return "convert_to(" + printSQL(value) + ", 'UTF8')::text"
	}
	return printSQL(value)
}

// restSQL returns the expressions for the places in letter_rest where a column's value can be.
func (s *Schema) restSQL(rest, name string) []string {
	stored := postgres.Literal(s.storedName(name))
	field := fmt.Sprintf("%s #>> array['fields', %s]", rest, stored)
	if mapped := s.fieldOf(name); mapped != "" {
		// The column takes the value of its field if an earlier release wrote the dead letter, or if
		// the dead letter does not know the column's name, as after a rename.
		unknown := rest + " -> 'fields' is null"
		if _, paired := s.pairs[name]; !paired {
			unknown = fmt.Sprintf("%s #> array['columns', %s] is null", rest, stored)
		}
		field = fmt.Sprintf("coalesce(%s, case when %s then %s end)", field, unknown, postgres.Literal(mapped))
	}

	text := fmt.Sprintf("%s -> 'event' ->> (%s)", rest, field)
	binary := fmt.Sprintf("decode(%s -> 'event' ->> ((%s) || '_hex'), 'hex')", rest, field)
	switch {
	case s.readType(name) == pgtype.ByteaOID:
		text = "convert_to(" + text + ", 'UTF8')::text"
		binary += "::text"
	case s.isVerbatim(name):
		binary = s.markByteaSQL(binary + "::text")
	default:
		binary = "convert_from(" + binary + ", 'UTF8')"
	}

	return []string{s.untypedSQL(rest, name), text, binary}
}

// markByteaSQL prepares the text of a bytea for a decoder that expects another type.
func (s *Schema) markByteaSQL(text string) string {
	return "(" + postgres.Literal(s.DecoderOptions.ByteaPrefix) + " || " + text + ")"
}

// untypedSQL reads a value from the object "columns", which does not record types. An earlier release stored
// the payload, headers and key of a message there, unless they were text and the dead-letter column could
// take any text. Its keys were never bytea.
func (s *Schema) untypedSQL(rest, name string) string {
	value := fmt.Sprintf("(%s #>> array['columns', %s])", rest, postgres.Literal(s.storedName(name)))
	isHex := value + " ~ " + postgres.Literal(`^\\x(?:[0-9a-fA-F]{2})*$`)
	if name == s.names.PartitionKey && name != s.names.Payload { // "sent" and "event" are absent only in that release
		isHex += " and " + fmt.Sprintf("coalesce(%[1]s -> 'sent', %[1]s -> 'event') is not null", rest)
	}

	switch {
	case !s.isVerbatim(name):
	case s.readType(name) == pgtype.ByteaOID:
		return fmt.Sprintf("case when %s then %s else convert_to(%[2]s, 'UTF8')::text end", isHex, value)
	case s.pairs[name].OID == pgtype.TextOID:
		return fmt.Sprintf("case when %s then %s else %s end", isHex, s.markByteaSQL(value), value)
	}

	return value
}

// displaySQL returns the expression for the value of an OUTBOX_COLUMN_* setting in lists and filters.
// A JSON field is NULL unless its column is jsonb: other types can hold text that PostgreSQL cannot parse.
func (s *Schema) displaySQL(alias, setting string) string {
	at, path := decoder.Locate(s.Columns, setting)
	if at < 0 {
		return "null::text"
	}

	column := s.Columns[at]
	switch l := s.pairs[column.Name]; {
	case path != nil && l.OID == pgtype.JSONBOID:
		return table.TextSQL(alias+"."+postgres.Ident(l.Name), l.OID, path)
	case path != nil:
		return "null::text"
	case column.TypeOID == pgtype.BPCharOID:
		return "rtrim(" + s.valueSQL(alias, column.Name) + ")"
	}

	return s.valueSQL(alias, column.Name)
}

// Projection returns the SQL that reads Columns from the dead-letter table. It omits payload and
// headers if together they exceed limit bytes.
func (s *Schema) Projection(limit int) table.Projection {
	var names, list, small []string
	var size table.RowSize
	payload, _ := decoder.Locate(s.Columns, s.names.Payload)
	headers, _ := decoder.Locate(s.Columns, s.names.Headers)
	for i, c := range s.Columns {
		l, paired := s.pairs[c.Name]
		if paired {
			names = append(names, postgres.Ident(l.Name))
		}

		value := s.valueSQL("o", c.Name)
		switch {
		case i != payload && i != headers:
			list = append(list, value)
			small = append(small, value)
			if paired {
				size.AddOther(postgres.Ident(l.Name), l.OID)
			}
		case s.routesOnly && !s.routesBy(i):
			list = append(list, "null")
			small = append(small, "null")
		default:
			list = append(list, "case when l.large then null else "+value+" end")
			small = append(small, "null")
			size.AddText(value)
			if paired {
				size.AddStored(postgres.Ident(l.Name), l.OID)
			}
		}
	}

	for _, e := range s.essentials {
		for _, name := range append(s.predecessors(e), s.keyTraces(e)...) {
			if column := postgres.Ident(name); !slices.Contains(names, column) {
				names = append(names, column)
			}
		}
	}

	names = append(names, "letter_rest")
	size.AddStored("letter_rest", pgtype.JSONBOID)
	if s.routesOnly {
		names = append(names, "letter", "letter_topic")
		if key := postgres.Ident("letter_key"); !slices.Contains(names, key) {
			names = append(names, "letter_key")
		}
	}

	p := size.Projection(limit)
	p.Names = strings.Join(names, ", ")
	p.List = strings.Join(list, ", ")
	p.Small = small
	return p
}
