// Package daily defines the daily partitions of an outbox table. Users may not rely on this package.
package daily

import (
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"walrelay/outbox"
)

// DaysAhead is how many days in advance partitions are created. After a longer relay outage, new rows
// have no daily partition.
const DaysAhead = 14

const (
	dayFormat   = "20060102"
	boundFormat = "2006-01-02 00:00:00+00"

	// Storage repeats the storage parameters of 0001_outbox.sql. A partitioned table cannot have
	// any, so each partition sets them.
	Storage = "autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, autovacuum_vacuum_insert_scale_factor = 0.05, " +
		"autovacuum_analyze_scale_factor = 0.02, vacuum_truncate = false, toast.autovacuum_vacuum_scale_factor = 0, " +
		"toast.autovacuum_vacuum_threshold = 10000, toast.vacuum_truncate = false"
)

// Day is the partition of one day, in UTC.
type Day struct {
	Table outbox.Table // the partition
	Start time.Time
	// bound is as pg_get_expr writes it in a session with TimeZone=UTC and DateStyle=ISO.
	bound string
	// CreateSQL and AttachSQL create the partition. Run them in one transaction as the table's
	// owner. ATTACH blocks only users of the DEFAULT partition, which it scans, whereas CREATE
	// TABLE … PARTITION OF would lock the whole table.
	CreateSQL, AttachSQL string
}

// SQL returns both statements, for an operator to run.
func (d Day) SQL() string { return d.CreateSQL + "; " + d.AttachSQL }

// NewDay returns the partition for the UTC day of at. A long table name is truncated to fit the date.
func NewDay(table outbox.Table, columns outbox.Columns, at time.Time) Day {
	first := at.UTC().Truncate(24 * time.Hour)
	partition := outbox.Table{Schema: table.Schema, Name: Prefix(table.Name) + first.Format(dayFormat)}
	bound := fmt.Sprintf("FOR VALUES FROM ('%s') TO ('%s')", first.Format(boundFormat), first.AddDate(0, 0, 1).Format(boundFormat))
	return Day{Table: partition, Start: first, bound: bound,
		CreateSQL: fmt.Sprintf("CREATE TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING CONSTRAINTS INCLUDING GENERATED INCLUDING STORAGE, UNIQUE (%s)) WITH (%s)",
			partition.SQL(), table.SQL(), pgx.Identifier{columns.EventID}.Sanitize(), Storage),
		AttachSQL: fmt.Sprintf("ALTER TABLE %s ATTACH PARTITION %s %s", table.SQL(), partition.SQL(), bound)}
}

// ParseDay returns the day of a partition. ok is false unless its name and bound match those from NewDay.
func ParseDay(table outbox.Table, columns outbox.Columns, partition outbox.Table, bound string) (day Day, ok bool) {
	date, found := strings.CutPrefix(partition.Name, Prefix(table.Name))
	at, err := time.Parse(dayFormat, date)
	if !found || err != nil {
		return Day{}, false
	}

	day = NewDay(table, columns, at)
	return day, day.Table == partition && day.bound == bound
}

// Prefix returns the common prefix of the partition names, leaving room for an eight-digit date.
func Prefix(table string) string {
	name := outbox.Suffixed(table, "_p"+dayFormat)
	return name[:len(name)-len(dayFormat)]
}
