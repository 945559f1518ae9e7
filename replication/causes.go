package replication

import "walrelay/internal/conn/postgres"

// Reasons why a row is read from the table, because the stream's version of it is unusable.
const (
	// CauseReshaped: the table was altered after the insert, and the stream has the old columns.
	CauseReshaped = "table_changed"

	// CauseEncoding: the row has text that cannot be converted to UTF-8, so decoding fails at it.
	CauseEncoding = postgres.CauseEncoding

	// CauseChanged: the row was updated after its insert. It is no longer reported, because the
	// stream publishes the inserted values.
	CauseChanged = "row_changed"
)

// CauseRetained means that the slot retains too much WAL and must be dropped at once.
const CauseRetained = postgres.CauseRetainedWAL

// FromTable reports whether rows are read from the table for this cause.
//
// Deprecated: The relay does not use it. Compare the cause with the constants instead.
func FromTable(cause string) bool {
	return cause == CauseReshaped || cause == CauseEncoding || cause == CauseChanged
}
