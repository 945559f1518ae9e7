package monitor

import (
	"testing"
	"time"
)

func TestWhenTheZeroTimeCheckIsDue(t *testing.T) {
	now := time.Now()
	earlier := now.Add(-zeroTimeInterval)
	for name, c := range map[string]struct {
		check                   zeroTimeCheck
		leader, streaming, want bool
	}{
		"a standby":                 {},
		"a stream that has started": {leader: true, streaming: true, want: true},
		"a stream later":            {check: zeroTimeCheck{checked: earlier}, leader: true, streaming: true},
		"polling, just checked":     {check: zeroTimeCheck{checked: now.Add(-sampleInterval)}, leader: true},
		"polling later":             {check: zeroTimeCheck{checked: earlier}, leader: true, want: true},
		"already found":             {check: zeroTimeCheck{checked: earlier, found: true}, leader: true},
	} {
		if got := c.check.due(now, c.leader, c.streaming); got != c.want {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}
