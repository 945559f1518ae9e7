package table

import "time"

// A row that is inserted as not pending is no event: the stream skips it, and no poll selects it. Some services do that
// on purpose, so the relay only reports such rows, which it calls ignored, and keeps them from retention.

// IgnoredRemedy is the advice for ignored rows.
const IgnoredRemedy = "correct the writer, the column's default, OUTBOX_PENDING or OUTBOX_COLUMN_PUBLISHED_AT; " +
	"to publish the ignored rows, or if they are intended, see docs/operate/runbook.md#outboxrowsignored"

// restoredAge is the age from which an inserted row counts as restored, and not as new. It exceeds the offset of any time zone.
const restoredAge = 24 * time.Hour

// IsRestored reports whether a row was already old when it was committed. An unset time is not old; see EventTimeSQL.
func IsRestored(created, committed time.Time) bool {
	return created.Year() > 1970 && committed.Sub(created) > restoredAge
}
