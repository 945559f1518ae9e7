package table

import "time"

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
