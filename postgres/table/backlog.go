package table

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"walrelay/postgres"
)

// CheckSkippable returns a *postgres.FatalError if the table has no column that RELAY_EXISTING_ROWS=skip could set.
func (o *Outbox) CheckSkippable(info Info) error {
	if info.MarkSQL() != "" {
		return nil
	}

	return &postgres.FatalError{
		Reason: fmt.Sprintf("RELAY_EXISTING_ROWS=skip marks rows, and table %s has no column %q", o.Table, o.Columns.PublishedAt),
		Remedy: "delete the rows to skip and unset RELAY_EXISTING_ROWS, or add the column",
	}
}

// FormatPending formats a count of pending rows for a message. If capped, n is a lower bound.
func FormatPending(n int, capped bool) string {
	switch {
	case n == 1:
		return "1 unpublished row"
	case capped:
		return fmt.Sprintf("at least %d unpublished rows", n)
	}
	return fmt.Sprintf("%d unpublished rows", n)
}

// HasPending reports whether any row is pending.
func (o *Outbox) HasPending(ctx context.Context, conn *pgx.Conn, info Info) (bool, error) {
	rows, err := postgres.QuerySimple(ctx, conn.PgConn(),
		fmt.Sprintf("/* walrelay:unmarked */ SELECT count(*) FROM (SELECT 1 FROM %s WHERE %s LIMIT 1) t", o.Table.SQL(), o.PendingSQL(info)))
	if postgres.IsPermissionDenied(err) {
		return false, o.PrivilegeError("SELECT", err)
	}
	if err != nil {
		return false, fmt.Errorf("look for pending rows: %w", err)
	}
	return rows[0][0] != "0", nil
}
