// Package guess infers column mappings and relay settings from a table's definition and sampled
// rows, with the evidence for each. It does no I/O.
package guess

import (
	"encoding/hex"
	stdjson "encoding/json"
	"slices"
	"strings"
	"unicode/utf8"

	"walrelay/outbox"
)

// Table is a table's catalog definition, with sampled values.
type Table struct {
	Name    outbox.Table
	Kind    string // relkind: r, p (partitioned), v, m, f
	Columns []Column
	Indexes []Index
	Checks  []string // multi-column CHECK constraints

	OtherSlot string // a slot through which another program may stream the table

	Given map[string]string // the user's settings, by variable
}

// Column is a table column. Type is the output of format_type, using the base type of a domain.
type Column struct {
	Name      string
	Type      string
	NotNull   bool
	Identity  bool     // GENERATED AS IDENTITY
	Generated bool     // computed from other columns
	Default   string   // default expression, if any
	Values    []string // values allowed by an enum or CHECK; nil if unrestricted
	Seen      []Count  // sampled values
}

// Count is the number of sampled rows with a value.
type Count struct {
	Value string
	Null  bool
	Rows  int64
}

// Index is a valid index. Its Where is the predicate as PostgreSQL prints it.
type Index struct {
	Columns []string // key columns; "" for an expression
	Unique  bool
	Primary bool
	Where   string
}

// class groups the PostgreSQL types that the rules treat alike.
type class int

const (
	other class = iota
	text
	integer
	uuid
	json
	binary
	timestamp
	boolean
)

func (c Column) class() class {
	name, _, _ := strings.Cut(c.Type, "(")
	switch strings.TrimSpace(name) {
	case "text", "character varying", "character", "citext", "name", "bpchar":
		return text
	case "smallint", "integer", "bigint":
		return integer
	case "uuid":
		return uuid
	case "json", "jsonb":
		return json
	case "bytea":
		return binary
	case "boolean":
		return boolean
	}

	if strings.HasPrefix(c.Type, "timestamp") {
		return timestamp
	}
	if c.Values != nil {
		return text // an enum
	}

	return other
}

func (c Column) is(classes ...class) bool {
	return slices.Contains(classes, c.class())
}

// IsTimestamp reports whether the named column has a timestamp type.
func (t *Table) IsTimestamp(name string) bool {
	c, _ := t.column(name)
	return c.is(timestamp)
}

// isSequence reports whether the column is a serial or identity column.
func (c Column) isSequence() bool {
	return c.class() == integer && (c.Identity || strings.HasPrefix(c.Default, "nextval("))
}

// samples returns the non-NULL sampled values.
func (c Column) samples() []string {
	var all []string
	for _, s := range c.Seen {
		if !s.Null {
			all = append(all, s.Value)
		}
	}
	return all
}

// column finds a column by its exact name.
func (t *Table) column(name string) (Column, bool) {
	for _, c := range t.Columns {
		if c.Name == name {
			return c, true
		}
	}
	return Column{}, false
}

// has reports whether the table has a column for each normalised name.
func (t *Table) has(names ...string) bool {
	for _, name := range names {
		if _, ok := t.lookup(name); !ok {
			return false
		}
	}
	return true
}

// lookup finds a column by its normalised name.
func (t *Table) lookup(name string) (Column, bool) {
	for _, c := range t.Columns {
		if normalise(c.Name) == name {
			return c, true
		}
	}
	return Column{}, false
}

// normalise removes case and separators, so that event_type, eventType and EventType are equal.
func normalise(name string) string { return separators.Replace(strings.ToLower(name)) }

var separators = strings.NewReplacer("_", "", "-", "", " ", "")

// unique reports whether the column identifies a row. A partitioned table's unique indexes must
// include the partition key, so a sequence or uuid in a composite index is accepted there.
func (t *Table) unique(name string) bool {
	c, _ := t.column(name)
	for _, i := range t.Indexes {
		if !i.Unique || i.Where != "" {
			continue
		}
		if len(i.Columns) == 1 && i.Columns[0] == name {
			return true
		}
		if t.Kind == "p" && (c.isSequence() || c.is(uuid)) && slices.Contains(i.Columns, name) {
			return true
		}
	}
	return false
}

func (t *Table) primary(name string) bool {
	return slices.ContainsFunc(t.Indexes, func(i Index) bool { return i.Primary && slices.Equal(i.Columns, []string{name}) })
}

// countRows returns the number of sampled rows whose value is not NULL and matches.
func (c Column) countRows(matches func(string) bool) (rows int64) {
	for _, seen := range c.Seen {
		if !seen.Null && matches(seen.Value) {
			rows += seen.Rows
		}
	}
	return rows
}

func anyText(string) bool { return true }

// readable decodes a hex bytea value if it is valid UTF-8.
func (c Column) readable(value string) string {
	digits, ok := strings.CutPrefix(value, `\x`)
	if !ok || c.class() != binary {
		return value
	}

	bytes, err := hex.DecodeString(digits)
	if err != nil || !utf8.Valid(bytes) {
		return value
	}
	return string(bytes)
}

func isObject(s string) bool { return strings.HasPrefix(s, "{") && stdjson.Valid([]byte(s)) }

// serialisation recognises language-specific object encodings. It returns "" for anything else.
func (c Column) serialisation(value string) string {
	switch {
	case c.class() == binary && strings.HasPrefix(value, `\xaced0005`):
		return "Java's object serialisation"
	case c.class() == text && (strings.HasPrefix(value, "O:") || strings.HasPrefix(value, "a:")) && strings.Contains(value, ":{"):
		return "PHP's serialize()"
	}
	return ""
}
