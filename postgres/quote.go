package postgres

import (
	"strings"

	"github.com/jackc/pgx/v5"
)

// Ident quotes an identifier.
func Ident(name string) string { return pgx.Identifier{name}.Sanitize() }

// Literal quotes a string. It assumes standard_conforming_strings and does not escape backslashes.
func Literal(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }
