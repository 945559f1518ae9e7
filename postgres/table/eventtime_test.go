package table

import (
	"testing"
	"time"
)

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

func TestDiffersFromUTC(t *testing.T) {
	winter := time.Date(2026, 1, 31, 12, 0, 0, 0, time.UTC)
	for name, want := range map[string]bool{"UTC": false, "Etc/UTC": false, "GMT": false, "Europe/London": true, "Asia/Tokyo": true} {
		zone, err := time.LoadLocation(name)
		if err != nil || DiffersFromUTC(zone, winter) != want {
			t.Errorf("%s: want %v (%v)", name, want, err)
		}
	}
}
