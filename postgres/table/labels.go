package table

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

const isEnumSQL = `/* walrelay:enum */ SELECT typtype = 'e' FROM pg_type WHERE oid = $1::text::regtype`

// invalidStatusRemedy returns the fix for a value that the type of a status column rejects. Rows in the slot keep the
// label that they were inserted with, so merely replacing a renamed label in OUTBOX_PENDING would skip them.
func invalidStatusRemedy(ctx context.Context, conn *pgx.Conn, variable, typeName, value string) (string, error) {
	const remedy = "use a value of that type"
	if variable != "OUTBOX_PENDING" {
		return remedy, nil
	}

	var isEnum bool
	if err := conn.QueryRow(ctx, isEnumSQL, typeName).Scan(&isEnum); err != nil {
		return "", fmt.Errorf("look up type %s: %w", typeName, err)
	}
	if !isEnum {
		return remedy, nil
	}

	return "if it is misspelt, " + remedy + "; if the label was renamed, events that wait in the slot still have it and would be skipped, so add it again with" +
		postgres.ShowSQL("ALTER TYPE %s ADD VALUE %s", typeName, postgres.Literal(value)) +
		"and list both the new and the former label in OUTBOX_PENDING until every slot has caught up (docs/operate/migrations.md#renaming-a-status)", nil
}
