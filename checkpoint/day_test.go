package checkpoint

import (
	"testing"
	"time"
)

func TestDayHintPassesThroughTheTracker(t *testing.T) {
	// At the second time, the hints wrap around.
	for _, now := range []time.Time{time.Date(2026, 1, 31, 23, 59, 59, 0, time.UTC), time.Unix(3*dayCycle*daySeconds, 0)} {
		for _, days := range []int{-4000, -1, 0, 1, 4000} {
			created := now.UTC().AddDate(0, 0, days)
			tracker := NewTracker(Options{Rows: 1, Settles: true})
			if err := tracker.Open(1, 1); err != nil {
				t.Fatal(err)
			}
			tracker.CreatedAt(created)
			tracker.AddUnlisted(Row{RowID: 1})

			if got := tracker.Pending(nil, 1)[0].Day.Start(now); !got.Equal(created.Truncate(24 * time.Hour)) {
				t.Errorf("at %v, the day of %v is %v", now, created, got)
			}
		}
	}

	if hint := DayOf(time.Time{}); hint != 0 {
		t.Errorf("a row without a time has the hint %d", hint)
	}
}
