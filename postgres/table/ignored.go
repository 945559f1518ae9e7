package table

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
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

// Unsent identifies ignored rows by their published_at, so that retention can keep them. A row leaves the set if it is
// made pending, because its mark then has another time. The set can include sent rows, but omits no row that was added.
//
// Times are microseconds since 1970. A timestamp without a time zone counts as UTC.
type Unsent struct {
	Ranges [][2]int64 `json:"ranges,omitempty"` // inclusive, disjoint and in order

	// Delay is the most by which published_at follows created_at. A mark follows a commit and an acknowledgement, so
	// this excludes most sent rows within the ranges.
	Delay int64 `json:"delay"`
}

const (
	maxUnsentRanges = 100
	unsentLookahead = time.Minute // spares the writes of further rows, once the ranges are no longer exact

	unknownDelay = math.MaxInt64
	zeroTimeEnd  = -62_104_060_800_000_000 // 0002-01-01, which stands for all earlier times
)

// UnsentRow returns the set with one row. created is zero if it is unknown.
func UnsentRow(published, created time.Time) Unsent {
	at := max(published.UnixMicro(), zeroTimeEnd)
	u := Unsent{Ranges: [][2]int64{{at, at}}, Delay: unknownDelay}
	if created.UnixMicro() > zeroTimeEnd {
		u.Delay = at - created.UnixMicro()
	}
	return u
}

// Covers reports whether u includes other.
func (u Unsent) Covers(other Unsent) bool {
	for _, r := range other.Ranges {
		i, _ := slices.BinarySearchFunc(u.Ranges, r[1], func(own [2]int64, end int64) int { return cmp.Compare(own[1], end) })
		if i == len(u.Ranges) || u.Ranges[i][0] > r[0] || other.Delay > u.Delay {
			return false
		}
	}
	return true
}

// Union returns a set that covers both. If that needs too many ranges, it joins the closest.
func (u Unsent) Union(other Unsent) Unsent {
	if u.Covers(other) {
		return u
	}
	if len(u.Ranges) == 0 {
		return other
	}

	all := slices.Concat(u.Ranges, other.Ranges)
	slices.SortFunc(all, func(a, b [2]int64) int { return cmp.Compare(a[0], b[0]) })
	ranges := all[:1]
	for _, r := range all[1:] {
		if last := &ranges[len(ranges)-1]; r[0] <= last[1] {
			last[1] = max(last[1], r[1])
		} else {
			ranges = append(ranges, r)
		}
	}

	if len(ranges) > maxUnsentRanges {
		last := &ranges[len(ranges)-1]
		last[1] = max(last[1], other.Ranges[len(other.Ranges)-1][1]+unsentLookahead.Microseconds())
	}
	for len(ranges) > maxUnsentRanges {
		ranges = joinClosest(ranges)
	}
	return Unsent{Ranges: ranges, Delay: max(u.Delay, other.Delay)}
}

// Without returns u without the ranges that other covers.
func (u Unsent) Without(other Unsent) Unsent {
	u.Ranges = slices.DeleteFunc(slices.Clone(u.Ranges), func(r [2]int64) bool {
		return other.Covers(Unsent{Ranges: [][2]int64{r}, Delay: u.Delay})
	})
	return u
}

// Around widens a result of UnsentRow to the rows like it that were published within the margin.
func (u Unsent) Around(margin time.Duration) (like Unsent) {
	for _, r := range u.Ranges {
		like.Ranges = append(like.Ranges, [2]int64{max(r[0]-margin.Microseconds(), zeroTimeEnd), r[1] + margin.Microseconds()})
	}
	if u.Delay > 0 { // the writer reads the clock twice, so the other rows can have any delay
		like.Delay = unknownDelay
	}
	return like
}

func joinClosest(ranges [][2]int64) [][2]int64 {
	gap := func(i int) int64 { return ranges[i][0] - ranges[i-1][1] }
	closest := 1
	for i := 2; i < len(ranges); i++ {
		if gap(i) < gap(closest) {
			closest = i
		}
	}

	ranges[closest-1][1] = ranges[closest][1]
	return slices.Delete(ranges, closest, closest+1)
}

// UnsentSQL returns the condition that a row is in the set.
func (o *Outbox) UnsentSQL(info Info, u Unsent) string {
	if len(u.Ranges) == 0 {
		return "false"
	}

	var bounds []string
	for _, r := range u.Ranges {
		bounds = append(bounds, timeText(r[0]), timeText(r[1]+1))
	}
	if u.Ranges[0][0] <= zeroTimeEnd {
		bounds[0] = "-infinity"
	}

	// The array takes the type of the column. width_bucket counts the bounds that do not exceed the value.
	condition := fmt.Sprintf("width_bucket(%s, '{%s}') %% 2 = 1", postgres.Ident(o.Columns.PublishedAt), strings.Join(bounds, ","))
	if u.Delay != unknownDelay && info.HasColumn(o.Columns.CreatedAt) {
		condition += fmt.Sprintf(" AND (%s - %s > %d) IS NOT TRUE", microsecondsSQL(o.Columns.PublishedAt), microsecondsSQL(o.Columns.CreatedAt), u.Delay)
	}
	return condition
}

// timeText returns a value for either type of timestamp, because the one without a time zone ignores the offset.
func timeText(microseconds int64) string {
	return time.UnixMicro(microseconds).UTC().Format(`"2006-01-02 15:04:05.999999+00"`)
}

// UnsentTimeSQL returns a column as a time of Unsent. It is NULL for infinity, and if the table lacks the column.
func (info Info) UnsentTimeSQL(column string) string {
	if !info.HasColumn(column) {
		return "NULL::bigint"
	}
	return fmt.Sprintf("CASE WHEN %s < 'infinity' THEN greatest(%s, %d)::bigint END", postgres.Ident(column), microsecondsSQL(column), zeroTimeEnd)
}

// microsecondsSQL converts a column to the times of Unsent.
func microsecondsSQL(column string) string {
	return fmt.Sprintf("extract(epoch FROM %s) * 1000000", postgres.Ident(column))
}
