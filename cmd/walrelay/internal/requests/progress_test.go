package requests

import (
	"testing"
	"time"
)

// The wait for the first rows does not count towards the estimate.
func TestProgress(t *testing.T) {
	p := estimate{what: "waiting"}
	start := time.Now()
	for _, step := range []struct {
		done  int
		after time.Duration
		want  string
	}{
		{0, 0, "waiting: 0 of 1000 rows"},
		{100, time.Minute, "waiting: 100 of 1000 rows"},
		{200, 70 * time.Second, "waiting: 200 of 1000 rows, about 1m20s left"},
	} {
		if got := p.text(step.done, 1000, start.Add(step.after)); got != step.want {
			t.Errorf("got %q, want %q", got, step.want)
		}
	}
}
