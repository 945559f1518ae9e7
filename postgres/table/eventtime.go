package table

import (
	"fmt"
	"log/slog"
	"slices"
	"time"

	"walrelay/postgres"
)

// EventTimeSQL returns an expression for a column of timestamps that is NULL instead of the values
// that drivers store for an unset time, such as -infinity, the year 1, the Unix epoch or the year 9999.
func EventTimeSQL(column string) string {
	return fmt.Sprintf("CASE WHEN %[1]s BETWEEN '1971-01-01' AND '9000-01-01' THEN %[1]s END", column)
}

// DiffersFromUTC reports whether a zone has an offset now, or half a year later with daylight saving time.
func DiffersFromUTC(zone *time.Location, now time.Time) bool {
	if zone == nil {
		return false
	}
	_, offset := now.In(zone).Zone()
	_, later := now.AddDate(0, 6, 0).In(zone).Zone()
	return offset != 0 || later != 0
}

// An ORM inserts the zero value of a time that its model does not allow to be NULL. That is the first day of
// the year 1 in Go and .NET, which Npgsql writes as -infinity. Such a row counts as published.

// PendingOnlyIfNull returns the columns that must be NULL in a pending row.
func (m Model) PendingOnlyIfNull() (columns []string) {
	if len(m.pending) == 0 && m.publishedAt != "" {
		return []string{m.publishedAt}
	}

	for _, c := range m.pending {
		if !slices.ContainsFunc(c.Values, func(value *string) bool { return value != nil }) {
			columns = append(columns, c.Name)
		}
	}
	return columns
}

// SkipsZeroTime reports whether a row is pending only while its published_at is NULL.
func (m Model) SkipsZeroTime() bool { return slices.Contains(m.PendingOnlyIfNull(), m.publishedAt) }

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
