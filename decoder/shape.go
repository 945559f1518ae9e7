package decoder

import "walrelay/outbox"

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
