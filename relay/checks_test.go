package relay

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestChecksRunAtTheirIntervals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var began time.Time
		var calls []string
		record := func(name string) { calls = append(calls, fmt.Sprint(name, " ", time.Since(began))) }
		slow := check{interval: 3 * time.Second, ticks: ticks{func(context.Context) { record("slow") }}, cleanUp: func() { record("end") }}
		eager := check{interval: 2 * time.Second, atOnce: true, ticks: ticks{func(context.Context) { record("eager") }}}

		for _, c := range []struct {
			check check
			want  []string
		}{
			{slow, []string{"slow 3s", "end 5s"}},
			{eager, []string{"eager 0s", "eager 2s", "eager 4s"}},
			{inTurn([]check{slow, eager}), []string{"slow 2s", "eager 2s", "slow 4s", "eager 4s"}},
		} {
			began = time.Now()
			calls = nil
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
			c.check.run(ctx, new(dedicated))
			cancel()
			if !slices.Equal(calls, c.want) {
				t.Errorf("got %q, want %q", calls, c.want)
			}
		}
	})
}
