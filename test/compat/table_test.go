package compat

import (
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"
)

// column is a parsed column definition.
type column struct {
	name     string
	oid      uint32
	modifier int32 // atttypmod
	notNull  bool
}

// ownType is the first OID of user-defined types.
const ownType = 16384

// constraint matches the keyword that ends the type in a column definition.
var constraint = regexp.MustCompile(`(?i)\s+(primary|not|null|default|unique|references|check|generated|collate|constraint)\b`)

// parseTable reads the columns of a CREATE TABLE.
func parseTable(ddl string) []column {
	var columns []column
	types := pgtype.NewMap()
	for _, definition := range splitOutside(ddl) {
		name, rest := cutName(definition)
		typ := rest
		if end := constraint.FindStringIndex(" " + rest); end != nil {
			typ = (" " + rest)[:end[0]]
		}

		typ = strings.ToLower(strings.TrimSpace(typ))
		c := column{name: name, oid: ownType, modifier: -1}
		lower := strings.ToLower(rest)
		c.notNull = strings.Contains(lower, "not null") || strings.Contains(lower, "primary key")
		array := strings.HasSuffix(typ, "[]") || strings.HasSuffix(typ, " array")
		typ = strings.TrimSpace(strings.TrimSuffix(strings.TrimSuffix(typ, "[]"), " array"))
		if open := strings.IndexByte(typ, '('); open >= 0 {
			closing := strings.IndexByte(typ, ')')
			var scale int32
			fmt.Sscanf(typ[open:], "(%d,%d", &c.modifier, &scale) // the scale is optional
			if typ = strings.TrimSpace(typ[:open] + typ[closing+1:]); internalName(typ) == "numeric" {
				c.modifier = c.modifier<<16 + scale + 4
			}
		}

		typ = internalName(typ)
		if array {
			typ = "_" + typ
		}
		if known, ok := types.TypeForName(typ); ok {
			c.oid = known.OID
		}
		columns = append(columns, c)
	}
	return columns
}

// splitOutside splits at commas outside parentheses.
func splitOutside(s string) []string {
	var parts []string
	depth := 0
	start := 0
	for i, c := range s {
		switch c {
		case '(':
			depth++
		case ')':
			depth--
		case ',':
			if depth == 0 {
				parts = append(parts, strings.TrimSpace(s[start:i]))
				start = i + 1
			}
		}
	}
	return append(parts, strings.TrimSpace(s[start:]))
}

func cutName(definition string) (name, rest string) {
	if quoted, found := strings.CutPrefix(definition, `"`); found {
		name, rest, _ = strings.Cut(quoted, `"`)
		return name, strings.TrimSpace(rest)
	}
	name, rest, _ = strings.Cut(definition, " ")
	return strings.ToLower(name), strings.TrimSpace(rest)
}

// internalName maps a SQL type alias to its pg_type name.
func internalName(name string) string {
	switch strings.Join(strings.Fields(name), " ") {
	case "int", "integer", "serial":
		return "int4"
	case "bigint", "bigserial":
		return "int8"
	case "smallint", "smallserial":
		return "int2"
	case "boolean":
		return "bool"
	case "real":
		return "float4"
	case "float", "double precision":
		return "float8"
	case "decimal":
		return "numeric"
	case "character varying":
		return "varchar"
	case "char", "character":
		return "bpchar"
	case "timestamp with time zone":
		return "timestamptz"
	case "timestamp without time zone":
		return "timestamp"
	case "time with time zone":
		return "timetz"
	case "time without time zone":
		return "time"
	}
	return name
}
