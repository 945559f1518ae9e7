package inbox

import (
	"context"
	"time"
)

// schedule starts a task at once, and then an interval after each start. Runs do not overlap.
type schedule struct {
	interval time.Duration
	early    chan struct{}
}

func newSchedule(interval time.Duration) *schedule {
	return &schedule{interval: interval, early: make(chan struct{}, 1)}
}

// startEarly brings the next run forward, unless the last one was early too. Early runs are therefore
// at least an interval apart.
func (s *schedule) startEarly() { notify(s.early) }

// run repeats task until it fails or ctx is done.
func (s *schedule) run(ctx context.Context, task func(context.Context) error) error {
	early := s.early
	for {
		select {
		case <-s.early: // this run serves the request
		default:
		}

		due := time.After(s.interval)
		if err := task(ctx); err != nil {
			return err
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-due:
			early = s.early
		case <-early:
			early = nil
		}
	}
}
