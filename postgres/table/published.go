package table

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// PublishedState returns the SQL condition that a row alias has the values of OUTBOX_PUBLISHED, or "" if
// that is not set.
func (o *Outbox) PublishedState(ctx context.Context, conn *pgx.Conn, row string) (string, error) {
	if o.Published == "" {
		return "", nil
	}

	// OUTBOX_PUBLISHED has the syntax of OUTBOX_PENDING, so inspecting the table with it as the
	// pending state yields a correctly typed condition.
	marked := *o
	marked.Pending = o.Published
	marked.Published = ""
	marked.ReadOnly = true

	server, err := marked.Describe(ctx, conn)
	if err != nil {
		return "", err
	}

	return "(" + server.Model.PendingSQL(row) + ")", nil
}
