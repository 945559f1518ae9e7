package postgres

import (
	"strings"

	"github.com/jackc/pgx/v5"
)

// Ident quotes an identifier.
func Ident(name string) string { return pgx.Identifier{name}.Sanitize() }

// IdentList quotes identifiers, and separates them with commas.
func IdentList(names []string) string {
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = Ident(name)
	}
	return strings.Join(quoted, ", ")
}

// Literal quotes a string. It assumes standard_conforming_strings and does not escape backslashes.
func Literal(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
