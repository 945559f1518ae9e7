package table

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"github.com/jackc/pgx/v5"

	"walrelay/internal/conn/postgres"
	"walrelay/internal/store/rowstatus"
)

// An ORM inserts the zero value of a time that its model does not allow to be NULL. That is the first day of
// the year 1 in Go and .NET, which Npgsql writes as -infinity. Such a row counts as published.

// Bounds of the search of HasZeroTime. A faulty model affects all of its rows, so a few suffice.
const (
	zeroTimeRows  = 100
	zeroTimePages = 32
)

// SkipsZeroTime reports whether a row is pending only while its published_at is NULL.
func (m Model) SkipsZeroTime() bool {
	if len(m.pending) == 0 {
		return m.publishedAt != ""
	}
	return slices.ContainsFunc(m.pending, func(c rowstatus.Column) bool {
		return c.Name == m.publishedAt && !slices.ContainsFunc(c.Values, func(value *string) bool { return value != nil })
	})
}

// ZeroTimeSQL returns the condition that a row would be pending, if its published_at were not a zero time.
func (m Model) ZeroTimeSQL() string {
	if !m.SkipsZeroTime() {
		return "false"
	}

	condition := postgres.Ident(m.publishedAt) + " < '0002-01-01'"
	for _, c := range m.pending {
		if c.Name != m.publishedAt {
			condition += " AND " + m.inStatusSQL(c, "")
		}
	}
	return condition
}

// HasZeroTime reports whether one of the newest rows satisfies ZeroTimeSQL.
func (o *Outbox) HasZeroTime(ctx context.Context, conn *pgx.Conn, info Info) (found bool, err error) {
	if !info.Model.SkipsZeroTime() {
		return false, nil
	}

	recent := o.RecentRowsSQL(info, info.Model.ZeroTimeSQL(), zeroTimeRows, zeroTimePages)
	err = postgres.Once(ctx, conn, "/* walrelay:zero-time */ SELECT coalesce(bool_or(zero), false) FROM ("+recent+") t (zero)").Scan(&found)
	if err != nil {
		return false, fmt.Errorf("look for a zero time in %s: %w", o.Table, err)
	}
	return found, nil
}

// AdviseZeroTime describes the rows of ZeroTimeSQL, how to prevent them, and the statement that makes them pending.
func (o *Outbox) AdviseZeroTime(info Info) (warning, prevent, statement string) {
	column := o.Columns.PublishedAt
	return fmt.Sprintf("the application inserts rows with a zero time in %s, so they count as published and are never sent", column),
		fmt.Sprintf("remove %s from the application's model or make it nullable, such as *time.Time in Go or DateTime? in .NET", column),
		fmt.Sprintf("UPDATE %s SET %s = NULL WHERE %s", o.Table.SQL(), postgres.Ident(column), info.Model.ZeroTimeSQL())
}

// WarnOfZeroTime logs the advice of AdviseZeroTime.
func (o *Outbox) WarnOfZeroTime(log *slog.Logger, info Info) {
	warning, prevent, statement := o.AdviseZeroTime(info)
	log.Warn(warning, "table", o.Table.String(), "remedy", prevent+"; then publish the rows:"+postgres.ShowSQL("%s", statement))
}
