package monitor

import (
	"slices"
	"time"

	"walrelay/postgres"
)

const (
	costFactor = 20 // the pause after a query is this multiple of its cost
	maxPause   = time.Minute
)

// pacer bounds the load that a repeated query puts on PostgreSQL. Its duration includes waits, such as for a lock, which
// cause no load. The cost is therefore the shorter of the last two durations, so that one slow query delays nothing.
type pacer struct{ previous time.Duration }

// pause returns the time to wait after a query, given its duration and its errors, if any. A query that gave up
// waiting for a lock has no cost.
func (p *pacer) pause(took time.Duration, errs ...error) time.Duration {
	if slices.ContainsFunc(errs, postgres.IsLockTimeout) {
		took = 0
	}
	cost := min(took, p.previous)
	p.previous = took
	return min(costFactor*cost, maxPause)
}
