package reader

import (
	"context"
	"fmt"
	"strings"

	"walrelay/postgres"
	"walrelay/postgres/deadletter"
)

// PublishedRows returns the SQL condition that row t was published. It excludes dead-lettered and
// discarded rows, which the outbox shows as published although they never reached Kafka.
func (r *Reader) PublishedRows(ctx context.Context) (string, error) {
	marked, err := r.MarkedRows()
	if err != nil {
		return "", err
	}
	return r.ExceptDeadLetters(ctx, marked)
}

// MarkedRows returns the SQL condition that the outbox shows row t as published, and that it belongs to this relay.
func (r *Reader) MarkedRows() (string, error) {
	var all []string
	if r.Server.HasPublishedAt {
		all = append(all, fmt.Sprintf("t.%s <> %s", postgres.Ident(r.Outbox.Columns.PublishedAt), deadletter.DiscardedAt))
	}

	switch state := r.Server.Model.PublishedStateSQL("t"); {
	case state != "":
		all = append(all, state)
	case len(all) == 0:
		return "", &postgres.FatalError{
			Reason: fmt.Sprintf("table %s has no column %q, so published rows cannot be identified", r.Outbox.Table, r.Outbox.Columns.PublishedAt),
			Remedy: "map the column with OUTBOX_COLUMN_PUBLISHED_AT or OUTBOX_PUBLISHED",
		}
	}

	return strings.Join(append(all, r.Server.Model.OwnSQL("t")), " and "), nil
}

// ExceptDeadLetters returns the SQL condition that row t satisfies all given conditions and is
// neither dead-lettered nor discarded.
func (r *Reader) ExceptDeadLetters(ctx context.Context, all ...string) (string, error) {
	deadLettered, err := deadletter.For(r.Outbox).UnpublishedSQL(ctx, r.Conn, r.Server)
	if err != nil {
		return "", err
	}
	return "coalesce(" + strings.Join(all, " and ") + " and not " + deadLettered + ", false)", nil
}
