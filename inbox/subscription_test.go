package inbox

import (
	"slices"
	"testing"
	"time"
)

func TestWarningOfAnUnreadTopicIsHourly(t *testing.T) {
	none := newSubscriptions()
	began := time.Now()

	var warned []int
	for minute := range 150 {
		if none.warningDue("renamed", began.Add(time.Duration(minute)*time.Minute)) {
			warned = append(warned, minute)
		}
	}

	if want := []int{0, 60, 120}; !slices.Equal(warned, want) {
		t.Errorf("warnings in the minutes %v, want %v", warned, want)
	}
}
