package postgres

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Latency is correct and non-negative whichever clock is ahead, and the warning is logged once.
func TestClockSkew(t *testing.T) {
	for _, ahead := range []time.Duration{0, 2 * time.Hour, -time.Hour, 30 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			var c Clock
			for range 3 {
				before := time.Now()
				time.Sleep(10 * time.Millisecond)
				c.Observe(slog.New(slog.NewTextHandler(&log, nil)), before, time.Now().Add(-5*time.Millisecond-ahead), time.Now())
			}

			commit := time.Now().Add(-ahead)
			time.Sleep(time.Second)
			if got := c.Since(commit); (got - time.Second).Abs() > 10*time.Millisecond {
				t.Errorf("%v ahead: Since = %v, want 1s", ahead, got)
			}
			if got := c.Since(commit.Add(time.Hour)); got != 0 {
				t.Errorf("%v ahead: age of a future commit = %v, want 0", ahead, got)
			}

			want := 0
			if ahead.Abs() >= skewWarning {
				want = 1
			}
			if n := strings.Count(log.String(), "clock of this machine"); n != want {
				t.Errorf("%v ahead: unexpected number of warnings: %d", ahead, n)
			}
		})
	}
}
