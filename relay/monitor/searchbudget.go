package monitor

import (
	"time"

	"walrelay/relay/monitor/probe"
)

// pageInterval limits full searches to 100 pages per second. One of up to 500 pages fits in every sample.
const pageInterval = 10 * time.Millisecond

// searchBudget spaces the searches of the whole table while no event seems to wait. Under an old snapshot,
// such as that of pg_dump, each search visits every row that was published since.
type searchBudget struct {
	searched time.Time // the sample with the latest search
	next     time.Time // when another search is due
}

// spend records the search of the sample at this time. previous is the time of the sample before it.
func (b *searchBudget) spend(at, previous time.Time, head probe.Head) {
	pause := time.Duration(head.Pages-head.Rows) * pageInterval
	switch {
	case head.Rows == 0, pause <= sampleInterval:
	case previous.IsZero(), !b.searched.Equal(previous):
		pause = 0 // only a second search shows whether these rows wait
	default:
		pause *= 2 // for both searches
	}

	b.searched = at
	b.next = at.Add(pause)
}

func (b *searchBudget) exhausted(now time.Time) bool { return now.Before(b.next) }

// flowing reports whether nothing suggests that an event waits. last is the previous sample.
func (s *sample) flowing(last *sample, snap Snapshot) bool {
	return s.HasLeader && s.Paused.Since.IsZero() && last.sized() &&
		max(last.Oldest, snap.oldestRecord()) < sampleInterval/2 && s.slotLagNow().Unpublished < behindAfter
}
