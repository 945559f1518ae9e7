package decoder

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pglogrepl"

	"walrelay/outbox"
)

// decodeRelation handles a Relation message, which PostgreSQL sends before a table's first row in a
// session and after each schema change, even within a transaction. The outbox is identified by
// name, so a rename can change which relation it is.
func (d *Decoder) decodeRelation(msg []byte) error {
	id, named, rest := d.relationHeader(msg)
	if len(rest) < 3 { // the replica identity and the number of columns
		return cutShort(msg)
	}
	if id == 0 {
		return malformed(KindRelation, 1, "relation id is 0")
	}

	count := int(binary.BigEndian.Uint16(rest[1:]))
	columns := make([]Column, 0, min(count, len(rest)))
	text := string(rest[3:]) // the names share one allocation; pglogrepl would need two for each column
	for range count {
		name, after, _ := strings.Cut(text[min(1, len(text)):], "\x00") // the flags precede the name
		if len(after) < 8 {                                             // the type and its modifier
			return cutShort(msg)
		}

		columns = append(columns, Column{name, binary.BigEndian.Uint32([]byte(after[:4]))})
		text = after[8:]
	}
	if text != "" {
		return wrongSize(msg, len(msg)-len(text))
	}

	d.described = id
	if !d.isOutbox(id, named) {
		if id == d.renamed.oid && d.begin.FinalLSN >= d.renamed.to {
			d.renamed.seen = true
		}
		if d.relation.is(id) {
			d.relation = relation{}
		}
		d.others[id] = struct{}{}
		return nil
	}

	if d.relation.id != 0 && d.relation.id != id {
		d.others[d.relation.id] = struct{}{}
	}

	delete(d.others, id)
	d.other = 0

	d.relation = d.describe(id, columns)
	if d.relation.shapeErr != nil && d.current != nil {
		d.relation = d.adapt(id, columns)
	}

	d.row = make([]field, d.relation.width)
	return d.relation.shapeErr
}

// relationHeader returns the id of a Relation message, whether it has the outbox's name, and the bytes
// after that name. rest is nil if the message ends before them.
func (d *Decoder) relationHeader(msg []byte) (id uint32, named bool, rest []byte) {
	if len(msg) < 5 {
		return 0, false, nil
	}

	schema, rest, _ := bytes.Cut(msg[5:], []byte{0})
	name, rest, _ := bytes.Cut(rest, []byte{0})
	return binary.BigEndian.Uint32(msg[1:]), string(schema) == d.table.Schema && string(name) == d.table.Name, rest
}

// describe resolves the column mapping.
func (d *Decoder) describe(id uint32, columns []Column) relation {
	rel := relation{id: id, slots: slices.Repeat([]int16{-1}, len(columns)), columns: columns}
	find := func(name string) columnRef {
		i, path := Locate(columns, name)
		if i < 0 {
			return columnRef{name: name, slot: -1}
		}
		if rel.slots[i] < 0 {
			rel.slots[i] = int16(rel.width)
			rel.width++
		}
		return columnRef{name, rel.slots[i], d.typeOf(columns[i].TypeOID), d.baseOID(columns[i].TypeOID), path}
	}

	problem := func(name string, at columnRef, need requirement) {
		found := listColumns(columns)
		if at.slot >= 0 {
			i, _ := Locate(columns, name)
			found = d.typeName(columns[i].TypeOID)
		}
		rel.problems = append(rel.problems, &ShapeError{Table: d.table, Column: name, Variable: need.variable,
			Want: need.want, optional: !need.required, Missing: at.slot < 0, Found: found})
	}

	for mapping := range colCount {
		name := d.columns[mapping]
		need := requirementOf(mapping)
		at := find(name)
		rel.mapped[mapping] = at

		switch {
		case at.slot < 0:
			if (need.required || d.expected[mapping]) && (name != None || mapping == colID || mapping == colPayload) {
				problem(name, at, need)
			}
		case at.path != nil && (!at.typ.json() || need.noPath), at.path == nil && !need.fits.has(at.typ):
			problem(name, at, need)
		}
	}

	rel.integerID = setOf(typeInt8, typeInt4, typeInt2).has(rel.mapped[colID].typ)
	if d.columns[colEventID] == None {
		rel.mapped[colEventID] = rel.mapped[colID]
	}

	also := requirement{variable: "ROUTER_TOPIC, ROUTER_HEADERS, ROUTER_PARTITION or ROUTER_TIMESTAMP", required: true, want: "the type that the setting expects"}
	for _, name := range d.more.Columns {
		at := find(name)
		if name != None && name != outbox.WithDefinitions && (at.slot < 0 || at.path != nil && !at.typ.json()) {
			problem(name, at, also)
		}
		rel.extra = append(rel.extra, at)
	}

	for _, c := range d.more.Open {
		at := find(c.Column)
		if at.slot < 0 || at.path != nil {
			problem(c.Column, columnRef{name: c.Column, slot: -1}, requirement{variable: "OUTBOX_PENDING", required: true, want: "the type of the configured values"})
		}
		rel.pending = append(rel.pending, at)
	}

	if d.more.ID != "" {
		rel.keys = []columnRef{find(d.more.ID), find(d.more.SecondaryKey)}
		for i, name := range []string{d.more.ID, d.more.SecondaryKey} {
			if rel.keys[i].slot < 0 {
				problem(name, rel.keys[i], requirementOf(colID))
			}
		}
	}

	rel.definitions = d.define(&rel)
	if len(rel.problems) > 0 {
		rel.shapeErr = rel.problems[0]
	}

	return rel
}

// listColumns lists the first column names for an error message.
func listColumns(columns []Column) string {
	const most = 20
	var list []string
	for _, c := range columns[:min(len(columns), most)] {
		list = append(list, c.Name)
	}

	if len(columns) > most {
		list = append(list, fmt.Sprintf("and %d more", len(columns)-most))
	}
	return cmp.Or(strings.Join(list, ", "), "no column")
}

// Limits of the type cache. Type messages directly precede their Relation, at most one per column,
// and a table has at most 1600 columns.
const (
	maxTypes    = 1600
	maxTypeName = 63
)

// decodeType records the base type of a domain. For a domain, PostgreSQL sends the domain's OID
// with the base type's name, and an empty schema for pg_catalog. Other types remain typeUser.
func (d *Decoder) decodeType(msg []byte) error {
	var m pglogrepl.TypeMessage
	if err := parse(&m, msg); err != nil || m.DataType < firstUnfixedOID {
		return err
	}

	if m.Namespace != "" || len(m.Name) > maxTypeName {
		delete(d.types, m.DataType)
		return nil
	}

	if len(d.types) >= maxTypes {
		clear(d.types)
	}
	d.types[m.DataType] = m.Name
	return nil
}

// More lists the columns to decode in addition to those of outbox.Columns.
type More struct {
	Columns []string    // for Event.Columns: a column or a JSON path (column.field.field); None is NULL
	Open    []Condition // a row is pending if all hold or, if there are none, if published_at is NULL

	// ID names the row id column. SecondaryKey names a second column, such as the event id, that
	// distinguishes rows with a reused row id; it equals ID if there is none. Their values form
	// Event.Ref. Both are empty if an integer row id and a uuid event id identify the rows.
	ID, SecondaryKey string

	// Definitions holds the table's columns if the router requested outbox.WithDefinitions.
	Definitions []outbox.ColumnDefinition

	// ByteaPrefix, unless it is empty, precedes each value for Rows that is bytea although its column is not.
	ByteaPrefix string
}

// Condition holds if the column has one of the values, in text format. A nil value is NULL.
type Condition struct {
	Column string
	Values [][]byte
}

// Read sets the additional columns. Call it before decoding the first message.
func (d *Decoder) Read(more More) { d.more = more }

// columnRef locates a mapped value in a row.
type columnRef struct {
	name string // as configured
	slot int16  // index in Decoder.row, or -1 if the column does not exist
	typ  pgType
	oid  uint32   // type OID, with domains resolved
	path []string // JSON path within the column; nil for the whole column
}

// None marks a field as unmapped. An empty setting cannot do that, because it selects the default.
const None = "-"

// Locate returns the index of the column that a setting refers to, or -1, and any JSON path in it.
// It prefers an exact column name. Otherwise the longest prefix before a dot that is a column
// name is the column, and the rest is a JSON path.
func Locate(columns []Column, name string) (at int, path []string) {
	if name == None || name == "" {
		return -1, nil
	}

	at = indexOf(columns, name)
	if at >= 0 {
		return at, nil
	}

	for i := len(name) - 1; i > 0; i-- {
		if name[i] == '.' {
			at = indexOf(columns, name[:i])
			if at >= 0 {
				return at, strings.Split(name[i+1:], ".")
			}
		}
	}

	return -1, nil
}

func indexOf(columns []Column, name string) int {
	return slices.IndexFunc(columns, func(c Column) bool { return c.Name == name })
}

// Column is a table column from the catalog. For a domain, TypeOID is the base type.
type Column struct {
	Name    string
	TypeOID uint32
}

// CheckShape validates the column mapping before streaming starts. It returns a *ShapeError for
// each required column that is missing and each column of an unsupported type.
func CheckShape(table outbox.Table, cols outbox.Columns, columns []Column, more More) []error {
	d := New(table, cols, 0)
	d.Read(more)
	return d.describe(1, columns).problems
}
