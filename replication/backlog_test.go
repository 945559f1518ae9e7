package replication

import (
	"testing"
	"time"
)

func TestBacklog(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(1_000_000+second, 0) }
	type reading struct{ now, unread int64 } // in seconds

	for name, c := range map[string]struct {
		readings  []reading
		committed int64
		want      bool
	}{
		"slow decoding":                {[]reading{{60, 0}}, 0, false},
		"a short pause":                {[]reading{{60, 1}}, 0, false},
		"an outage":                    {[]reading{{60, 60}}, 0, true},
		"sent after an outage":         {[]reading{{60, 60}, {70, 0}}, 50, true},
		"at the end of an outage":      {[]reading{{60, 60}}, 59, false},
		"slow decoding after a pause":  {[]reading{{60, 60}, {200, 0}}, 100, false},
		"after a clock has been ahead": {[]reading{{3600, 3600}, {10, 0}, {200, 0}}, 100, false},
	} {
		var b backlog
		for _, r := range c.readings {
			b.observe(at(r.now), time.Duration(r.unread)*time.Second)
		}
		if got := b.includes(at(c.committed)); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
