package checkpoint

import "time"

// DayHint is the UTC day on which a row was created, or 0 if that is unknown. It lets a Settler search only that
// day's partition. It is never stored, and it can be wrong: it repeats after 22 years, and the row may have been updated.
type DayHint uint16

const (
	daySeconds = 24 * 60 * 60
	dayCycle   = 1<<(16-flagBits) - 1 // the number of hints besides 0 that fit into a tracker cell
)

// DayOf returns the hint for a creation time.
func DayOf(created time.Time) DayHint {
	seconds := created.Unix()
	if seconds < 0 { // includes the zero time
		return 0
	}
	return DayHint(seconds/daySeconds%dayCycle + 1)
}

// Start returns the start of the day that has this hint and is closest to now.
func (d DayHint) Start(now time.Time) time.Time {
	today := now.Unix() / daySeconds
	ahead := (int64(d)-int64(DayOf(now))+dayCycle+dayCycle/2)%dayCycle - dayCycle/2
	return time.Unix((today+ahead)*daySeconds, 0).UTC()
}

// CreatedAt sets the creation time of the rows that are added from now on. Only the source's goroutine calls it.
func (t *Tracker) CreatedAt(created time.Time) { t.source.day = DayOf(created) }
