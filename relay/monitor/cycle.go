package monitor

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// cycleTimer measures the batch cycle: from reading rows until they are acknowledged and marked or
// deleted. It samples counters every progressInterval, so it adds nothing to the hot path, and
// times one cycle at a time. An unfinished cycle is recorded repeatedly, so that an outage is
// visible while it lasts.
type cycleTimer struct {
	seconds prometheus.Histogram

	last     time.Time // time of the previous observation
	received float64   // Progress.Received at that time
	session  time.Time

	since    time.Time // start of the current cycle; zero if none
	target   float64   // number of completed rows at which the cycle ends
	recorded time.Time
}

const (
	recordInterval = 10 * time.Second
	rereadTimeout  = 5 * time.Second // time for a new session to reread unfinished rows
)

func newCycleTimer() *cycleTimer { return &cycleTimer{seconds: NewCycleHistogram()} }

// NewCycleHistogram returns an unregistered histogram of batch cycles. A pool has one for all its tables.
func NewCycleHistogram() prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "outbox_worker_tick_duration_seconds",
		Help:    "Batch cycle: from reading rows until they are acknowledged and marked or deleted, accurate to 0.2 s. An unfinished cycle is recorded every 10 s.",
		Buckets: []float64{0.25, 0.5, 0.75, 1, 2, 5, 10, 30, 60, 300},
	})
}

func (t *cycleTimer) observe(now time.Time, p Progress) {
	if p.Since != t.session {
		// The relay has reconnected and will read the unfinished rows again. Extend the cycle until
		// at least one row of the new session is complete.
		t.session = p.Since
		t.target = max(t.target, p.Received+1)
	}

	unfinished := float64(p.Counts.InFlight + p.Counts.Unsettled)
	switch done := p.Received - unfinished; {
	case t.since.IsZero() && p.Received > t.received && !t.last.IsZero():
		t.since = t.last
		t.recorded = now
		t.target = p.Received
		if p.Leader && done >= t.target {
			t.end(now)
		}
	case t.since.IsZero():
	case p.Paused:
		t.since = time.Time{} // a pause is not a slow cycle
	case p.Leader && done >= t.target:
		t.end(now)
	case p.Leader && unfinished == 0 && now.Sub(p.Since) > rereadTimeout:
		t.since = time.Time{} // discard the cycle: nothing was reread, so its end time is unknown
	case now.Sub(t.recorded) >= recordInterval:
		t.recorded = now
		t.seconds.Observe(now.Sub(t.since).Seconds())
	}

	t.last = now
	t.received = p.Received
}

func (t *cycleTimer) end(now time.Time) {
	t.seconds.Observe(now.Sub(t.since).Seconds())
	t.since = time.Time{}
}
