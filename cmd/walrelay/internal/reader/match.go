package reader

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/table"
)

// Match selects the rows that have every value that is set.
type Match struct {
	Key           string // the partition key, or the aggregate id if the row has none
	AggregateType string
	AggregateID   string
	EventType     string
}

// SQL returns the condition on row t, or "" if no value is set.
func (m Match) SQL(r *Reader) (string, error) {
	c := r.Outbox.Columns
	var all []string
	for _, f := range []struct {
		value, setting string
		columns        []string
	}{
		{m.Key, "OUTBOX_COLUMN_PARTITION_KEY or OUTBOX_COLUMN_AGGREGATE_ID", r.Outbox.KeyColumns()},
		{m.AggregateType, "OUTBOX_COLUMN_AGGREGATE_TYPE", []string{c.AggregateType}},
		{m.AggregateID, "OUTBOX_COLUMN_AGGREGATE_ID", []string{c.AggregateID}},
		{m.EventType, "OUTBOX_COLUMN_EVENT_TYPE", []string{c.EventType}},
	} {
		if f.value == "" {
			continue
		}

		if r.TextSQL("", f.columns...) == "" {
			remedy := "filter by time or event id"
			if r.TextSQL("", r.Outbox.KeyColumns()...) != "" {
				remedy = "filter by --key, time or event id"
			}
			return "", &postgres.FatalError{
				Reason: fmt.Sprintf("rows of table %s cannot be filtered by %q: %s is not mapped to a column, or to a field of a JSON column",
					r.Outbox.Table, f.columns[len(f.columns)-1], f.setting),
				Remedy: remedy,
			}
		}

		all = append(all, r.equalsSQL(f.value, f.columns))
	}
	return strings.Join(all, " and "), nil
}

// equalsSQL returns the condition that the TextSQL of row t is the value.
func (r *Reader) equalsSQL(value string, mappings []string) string {
	isSpelled := func(mappings ...string) string {
		return r.TextSQL("t.", mappings...) + " in (" + strings.Join(r.spellings(value, mappings), ", ") + ")"
	}
	if len(r.spellings(value, mappings)) == 1 {
		return r.TextSQL("t.", mappings...) + " = " + postgres.Literal(value)
	}

	// The first condition can use an index. The second applies each spelling only to the column that has it.
	var each []string
	for _, mapping := range mappings {
		if r.TextSQL("", mapping) != "" {
			each = append(each, isSpelled(mapping))
		}
	}
	return isSpelled(mappings...) + " and coalesce(" + strings.Join(each, ", ") + ")"
}

// TextSQL returns the first of the mapped values that is not NULL, as text that an index can hold. prefix precedes each
// column's name. It returns "" if the table has none of them, or if one is a field of a column that may not hold JSON.
func (r *Reader) TextSQL(prefix string, mappings ...string) string {
	var values []string
	for _, mapping := range mappings {
		at, path := decoder.Locate(r.Server.Columns, mapping)
		if at < 0 {
			continue
		}

		c := r.Server.Columns[at]
		name := prefix + postgres.Ident(c.Name)
		switch {
		case path == nil && c.TypeOID == pgtype.ByteaOID:
			values = append(values, `('\x' || encode(`+name+", 'hex'))")
		case path == nil:
			values = append(values, name+"::text")
		case c.TypeOID == pgtype.JSONBOID || c.TypeOID == pgtype.JSONOID:
			values = append(values, "("+table.TextSQL(name, c.TypeOID, path)+")")
		default:
			return ""
		}
	}

	if len(values) > 1 {
		return "coalesce(" + strings.Join(values, ", ") + ")"
	}
	return strings.Join(values, "")
}

// spellings returns the literals that TextSQL can yield for a value as people type it.
func (r *Reader) spellings(value string, mappings []string) (literals []string) {
	all := []string{value}
	for _, mapping := range mappings {
		switch r.Server.Column(mapping).TypeOID {
		case pgtype.BPCharOID: // records have the padded value, which a cast to text trims
			all = append(all, strings.TrimRight(value, " "))
		case pgtype.UUIDOID:
			all = append(all, strings.ToLower(value))
		case pgtype.ByteaOID:
			all = append(all, `\x`+hex.EncodeToString([]byte(value)))
		}
	}

	for _, text := range slices.Compact(all) {
		literals = append(literals, postgres.Literal(text))
	}
	return literals
}
