package inbox

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"walrelay/internal/timing"
)

func TestSchedule(t *testing.T) {
	// The times are seconds, and a run takes five.
	for name, tc := range map[string]struct{ requests, want []int }{
		"no request":          {nil, []int{0, 60, 120}},
		"one request":         {[]int{10}, []int{0, 10, 70, 130}},
		"during a run":        {[]int{2}, []int{0, 5, 65, 125}},
		"after an early run":  {[]int{10, 20, 30}, []int{0, 10, 70, 130}},
		"after a regular run": {[]int{10, 80, 90}, []int{0, 10, 70, 80, 140}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSchedule(time.Minute)
				for _, second := range tc.requests {
					time.AfterFunc(time.Duration(second)*time.Second, s.startEarly)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 150*time.Second)
				defer cancel()

				began := time.Now()
				var starts []int
				err := s.run(ctx, func(ctx context.Context) error {
					starts = append(starts, int(time.Since(began).Seconds()))
					return timing.Sleep(ctx, 5*time.Second)
				})
				if !errors.Is(err, context.DeadlineExceeded) || !slices.Equal(starts, tc.want) {
					t.Errorf("runs at %v and error %v, want runs at %v", starts, err, tc.want)
				}
			})
		})
	}
}
