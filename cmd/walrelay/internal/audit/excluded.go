package audit

import (
	"context"

	"walrelay/cmd/walrelay/internal/reader"
	"walrelay/postgres"
	"walrelay/postgres/deadletter"
)

// excludedRows returns the SQL condition that row t has the state Excluded: the relay ignores it, and the status does not show it.
func (a *audit) excludedRows(ctx context.Context, rd *reader.Reader) (string, error) {
	marked, err := a.markedRows(rd)
	if err != nil {
		return "", err
	}

	conditions := []string{"(" + marked + ") is not true", "(" + rd.Outbox.PendingSQL(rd.Server) + ") is not true"}
	if rd.Server.HasPublishedAt {
		conditions = append(conditions, "t."+postgres.Ident(rd.Outbox.Columns.PublishedAt)+" is distinct from "+deadletter.DiscardedAt)
	}
	return rd.ExceptDeadLetters(ctx, conditions...)
}
