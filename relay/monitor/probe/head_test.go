package probe

import (
	"testing"
	"time"
)

func TestWithEpoch(t *testing.T) {
	const epoch = 1 << 32
	for name, c := range map[string]struct {
		xid        uint32
		next, want uint64
	}{
		"first epoch":                  {700, 900, 700},
		"later epoch":                  {700, 3*epoch + 900, 3*epoch + 700},
		"before a wraparound":          {epoch - 5, epoch + 9, epoch - 5},
		"frozen, over 2^31 ids ago":    {700, epoch + 9, 700},
		"no transaction at checkpoint": {900, epoch + 900, epoch + 900},
		"the epoch was reset":          {5000, 900, 0},
	} {
		if got := withEpoch(c.xid, c.next); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}

func TestEventAge(t *testing.T) {
	now := time.Date(2026, 1, 31, 12, 0, 0, 0, time.UTC)
	east := time.FixedZone("", 9*3600)
	west := time.FixedZone("", -5*3600)
	for name, c := range map[string]struct {
		stored time.Duration // relative to now in UTC
		zone   *time.Location
		want   time.Duration
	}{
		"timestamptz":               {-time.Minute, nil, time.Minute},
		"in the future":             {time.Minute, nil, 0},
		"UTC in an eastern zone":    {-time.Minute, east, time.Minute},
		"local in an eastern zone":  {9*time.Hour - time.Minute, east, time.Minute},
		"UTC in a western zone":     {-time.Minute, west, time.Minute},
		"local in a western zone":   {-5*time.Hour - time.Minute, west, time.Minute},
		"in the future in any zone": {24 * time.Hour, east, 0},
	} {
		if got := eventAge(now.Add(c.stored), now, c.zone); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}
