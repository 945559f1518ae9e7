package delivery

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"walrelay/decoder"
	"walrelay/postgres"
	"walrelay/postgres/settle"
)

// renameAdvice returns the way to publish a streamed row that cannot be identified because it lacks a column, or "" for
// another error. The dead-letter table still has the former names of the columns that identify rows.
func renameAdvice(err error, deadLetters settle.DeadLetterColumns) string {
	shape, ok := errors.AsType[*decoder.ShapeError](err)
	if !ok || !shape.Missing {
		return ""
	}

	var former string
	switch shape.Variable {
	case "OUTBOX_COLUMN_ID":
		former = deadLetters.ID
	case "OUTBOX_COLUMN_EVENT_ID", "OUTBOX_COLUMN_CREATED_AT":
		former = deadLetters.EventID
	}
	if !slices.Contains(strings.Split(shape.Found, ", "), former) {
		former = "<its former name>"
	}

	rename := postgres.ShowSQL("ALTER TABLE %s RENAME %s TO %s", shape.Table.SQL(), postgres.Ident(shape.Column), postgres.Ident(former))
	return fmt.Sprintf("the row predates a migration, and cannot be identified; if column %q was renamed, undo that until the slot has caught up:%s"+
		"and set %s=%s (a later row can need the new name again)",
		shape.Column, rename, shape.Variable, former)
}
