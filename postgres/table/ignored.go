package table

import (
	"cmp"
	"fmt"
	"time"

	"walrelay/postgres"
)

// A row that is inserted as not pending is no event: the stream skips it, and no poll selects it. Some services do that
// on purpose, so the relay only reports such rows, which it calls ignored, and keeps them from retention.

// IgnoredRemedy is the advice for ignored rows.
const IgnoredRemedy = "correct the writer, the column's default, OUTBOX_PENDING or OUTBOX_COLUMN_PUBLISHED_AT; " +
	"to publish the ignored rows, or if they are intended, see docs/operate/runbook.md#outboxrowsignored"

// restoredAge is the age from which an inserted row counts as restored, and not as new. It exceeds the offset of any time zone.
const restoredAge = 24 * time.Hour

// IsOld reports whether one of a row's times was already old at its commit. An unset time is not old; see EventTimeSQL.
// A row counts as restored if its created_at is old, and so is any published_at. A late event has only the first.
func IsOld(at, committed time.Time) bool {
	return at.Year() > 1970 && committed.Sub(at) > restoredAge
}

// NotPendingSQL returns the condition that a row within the row filter is neither pending nor restored.
func (o *Outbox) NotPendingSQL(info Info) string {
	condition := fmt.Sprintf("(%s) IS NOT TRUE AND %s", info.Model.PendingSQL(""), cmp.Or(info.Definition.Filter, "true"))
	if !info.HasColumn(o.Columns.CreatedAt) {
		return condition
	}

	isOld := func(column string) string { // see IsOld
		return fmt.Sprintf("%s < now() - make_interval(secs => %g)", EventTimeSQL(postgres.Ident(column)), restoredAge.Seconds())
	}
	restored := isOld(o.Columns.CreatedAt)
	if info.HasColumn(o.Columns.PublishedAt) {
		restored += fmt.Sprintf(" AND (%s IS NULL OR %s)", postgres.Ident(o.Columns.PublishedAt), isOld(o.Columns.PublishedAt))
	}
	return fmt.Sprintf("%s AND (%s) IS NOT TRUE", condition, restored)
}
