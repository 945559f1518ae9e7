package migrations

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/outbox"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// fieldMappings returns the mappings that can name a JSON field, or share a column with another
// mapping. A shared column gets the definition of the first one.
func fieldMappings(c *outbox.Columns) []*string {
	return []*string{&c.Payload, &c.Headers, &c.AggregateType, &c.AggregateID, &c.EventType, &c.Topic, &c.PartitionKey}
}

// newTable is the design of an outbox that does not exist yet.
type newTable struct {
	standard  outbox.Columns   // names for the columns of the first migration; "-" omits one
	documents []string         // further jsonb columns, of which only fields are mapped
	columns   []decoder.Column // all columns, in no particular order
}

// newTable creates each column once, however many mappings refer to it. It creates no column for
// column.field, because the relay would read that column instead of the field.
func (o Options) newTable() newTable {
	t := newTable{standard: o.Columns}
	c := &t.standard
	add := func(name string, typ uint32) bool {
		if at, _ := decoder.Locate(t.columns, name); at >= 0 || name == decoder.None {
			return false
		}
		t.columns = append(t.columns, decoder.Column{Name: name, TypeOID: typ})
		return true
	}

	t.columns = []decoder.Column{
		{Name: c.ID, TypeOID: pgtype.Int8OID}, {Name: c.EventID, TypeOID: pgtype.UUIDOID},
		{Name: c.CreatedAt, TypeOID: pgtype.TimestamptzOID}, {Name: c.PublishedAt, TypeOID: pgtype.TimestamptzOID},
	}

	types := map[*string]uint32{&c.Payload: o.payloadType(), &c.Headers: pgtype.JSONBOID}
	var fields []*string
	for _, mapping := range fieldMappings(c) {
		switch {
		case strings.Index(*mapping, ".") > 0:
			fields = append(fields, mapping)
		case !add(*mapping, cmp.Or(types[mapping], pgtype.TextOID)):
			*mapping = decoder.None
		}
	}

	for _, mapping := range fields {
		column, _, _ := strings.Cut(*mapping, ".")
		*mapping = decoder.None
		switch added := add(column, cmp.Or(types[mapping], pgtype.JSONBOID)); {
		case added && mapping == &c.Payload: // has the type of --payload
			*mapping = column
		case added:
			t.documents = append(t.documents, column)
		}
	}

	return t
}

func (o Options) payloadType() uint32 {
	return cmp.Or(map[string]uint32{"json": pgtype.JSONOID, "text": pgtype.TextOID, "bytea": pgtype.ByteaOID}[o.Payload], pgtype.JSONBOID)
}

// loadOutbox renders the variant of the first migration that the options select, with the columns that the mappings need.
func loadOutbox(o Options) Migration {
	name := plainFile
	if o.Partitioned {
		name = partitionedFile
	}

	t := o.newTable()
	c := t.standard
	present := make(map[string]bool)
	for condition, column := range map[string]string{
		"aggregate_type": c.AggregateType, "aggregate_id": c.AggregateID, "event_type": c.EventType, "payload": c.Payload, "headers": c.Headers,
		"topic": c.Topic, "partition_key": c.PartitionKey, "created_at": c.CreatedAt, "published_at": c.PublishedAt,
	} {
		present[condition] = column != decoder.None
	}

	o.Columns = c
	fill := strings.NewReplacer(placeholders(o)...)
	m := load(name, fill, present)
	for _, column := range t.documents {
		m.SQL += fmt.Sprintf("\nalter table %s add %s jsonb;\n", o.Table.SQL(), postgres.Ident(column))
	}
	if o.HOT { // not part of the checksum, because an operator may change the layout at any time
		m.SQL += fill.Replace(embedded("hot.sql"))
	}

	return m
}

// checkNewTable returns an error if the relay would refuse the new table, or if its layout needs a
// column that is set to "-".
func (o Options) checkNewTable() error {
	switch {
	case o.Columns.Payload == decoder.None:
		return errors.New(`an outbox needs a payload, so OUTBOX_COLUMN_PAYLOAD cannot be "-": unset it`)
	case o.Partitioned && o.Columns.CreatedAt == decoder.None:
		return errors.New("--partitioned needs a creation time to partition by: unset OUTBOX_COLUMN_CREATED_AT, or omit --partitioned")
	case o.HOT && o.Columns.PublishedAt == decoder.None:
		return errors.New("--hot needs a published_at column to update: unset OUTBOX_COLUMN_PUBLISHED_AT, or omit --hot")
	}
	return postgres.Join(decoder.CheckShape(o.Table, o.Columns, o.newTable().columns, decoder.More{})...)
}

// checkNewEventID returns an error if the new table would have no event id.
func (o Options) checkNewEventID() error {
	if !o.hasOneID() {
		return nil
	}
	return fmt.Errorf("%s would be created, and a new outbox needs an event id column: unset OUTBOX_COLUMN_EVENT_ID, "+
		"or connect to the database of an existing table and name it in OUTBOX_TABLE", o.Table)
}

// statusColumnNotes lists the status columns that a new table lacks. Only the operator knows their
// types and defaults.
func (o Options) statusColumnNotes() (notes []string) {
	names := slices.Concat(table.StatusColumns(o.Pending), table.StatusColumns(o.Published))
	slices.Sort(names)

	for _, name := range slices.Compact(names) {
		if at, _ := decoder.Locate(o.newTable().columns, name); at < 0 {
			notes = append(notes, fmt.Sprintf("has no column %q (OUTBOX_PENDING, OUTBOX_PUBLISHED): add it before you start the relay", name))
		}
	}
	return notes
}

// shadowNotes lists the columns whose names hide a field of another column. Earlier releases
// created them for mappings to JSON fields.
func shadowNotes(o Options, columns []decoder.Column) (notes []string) {
	for _, mapping := range fieldMappings(&o.Columns) {
		others := slices.DeleteFunc(slices.Clone(columns), func(c decoder.Column) bool { return c.Name == *mapping })
		if at, _ := decoder.Locate(others, *mapping); at >= 0 && len(others) < len(columns) {
			notes = append(notes, fmt.Sprintf("has a column named %q, which the relay reads instead of that field of %q: to use the field, rename the column",
				*mapping, others[at].Name))
		}
	}
	return notes
}
