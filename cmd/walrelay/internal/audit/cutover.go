package audit

import (
	"math"
	"time"

	"walrelay/cmd/walrelay/internal/reader"
)

// zoneRange is the largest difference between two local times, from UTC-12 to UTC+14.
const zoneRange = 26 * time.Hour

// rowMark tells when a row was marked, and where it stands in the order of inserts.
type rowMark struct {
	at   int64 // reader.Row.PublishedAt
	rank int64 // see rowEntry
}

// cutover is when the relay took over from an earlier publisher.
type cutover struct {
	first      rowMark // the earliest mark and the lowest rank among the rows that the relay has sent
	localMarks bool    // the earlier publisher may have written its local time, whereas the relay writes UTC
}

func newCutover() cutover { return cutover{first: rowMark{at: reader.NoTime, rank: math.MaxInt64}} }

// addOwn adds a row that is on Kafka with its event id.
func (c *cutover) addOwn(row rowMark) {
	c.first.at = min(c.first.at, row.at)
	c.first.rank = min(c.first.rank, row.rank)
}

// precedes reports whether the row was the relay's to publish.
func (c *cutover) precedes(row rowMark) bool {
	switch {
	case row.at == reader.NoTime, row.at < c.first.at:
		return false
	case row.at == c.first.at: // the rows of a batch share their mark
		return true
	case c.localMarks && row.at-c.first.at < zoneRange.Microseconds():
		return row.rank >= c.first.rank
	}
	return true
}
