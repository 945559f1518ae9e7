package table

import (
	"testing"
	"time"
)

func TestDiffersFromUTC(t *testing.T) {
	winter := time.Date(2026, 1, 31, 12, 0, 0, 0, time.UTC)
	for name, want := range map[string]bool{"UTC": false, "Etc/UTC": false, "GMT": false, "Europe/London": true, "Asia/Tokyo": true} {
		zone, err := time.LoadLocation(name)
		if err != nil || DiffersFromUTC(zone, winter) != want {
			t.Errorf("%s: want %v (%v)", name, want, err)
		}
	}
}
