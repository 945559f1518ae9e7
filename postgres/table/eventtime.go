package table

import (
	"fmt"
	"time"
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
