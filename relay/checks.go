package relay

import (
	"context"
	"time"

	"walrelay/internal/timing"
)

// check is periodic work outside sessions.
type check struct {
	interval time.Duration
	atOnce   bool // the first round does not wait for the interval
	ticks    ticks
	cleanUp  func() // optional
}

type ticks []func(context.Context)

// inTurn merges checks into one, so that a pooled table needs only one goroutine for them. Its connections are shared, and need no cleanUp.
func inTurn(checks []check) check {
	merged := check{interval: topicCheckInterval}
	for _, c := range checks {
		merged.ticks = append(merged.ticks, c.ticks...)
	}
	return merged
}

// run repeats the check until ctx is cancelled.
func (c check) run(ctx context.Context, h host) {
	if c.cleanUp != nil {
		defer c.cleanUp()
	}

	if !c.atOnce {
		_ = timing.Sleep(ctx, h.Stretch(c.interval, false))
	}
	for ; ctx.Err() == nil; _ = timing.Sleep(ctx, h.Stretch(c.interval, false)) {
		for _, tick := range c.ticks {
			tick(ctx)
		}
	}
}
