package table

import (
	"testing"
	"time"
)

func TestIsOld(t *testing.T) {
	now := time.Now()
	for created, want := range map[time.Time]bool{now: false, now.Add(-23 * time.Hour): false, now.Add(-25 * time.Hour): true, {}: false, time.Unix(0, 0): false} {
		if got := IsOld(created, now); got != want {
			t.Errorf("created at %v: %v", created, got)
		}
	}
}

func TestUnsentOmitsNoRow(t *testing.T) {
	start := time.Now()
	var all Unsent
	var rows []Unsent
	for i := range 3 * maxUnsentRanges {
		at := start.Add(time.Duration(i*7919%1000) * time.Hour)
		rows = append(rows, UnsentRow(at, at.Add(-time.Duration(i%5)*time.Microsecond)))
		all = all.Union(rows[i])
	}

	for _, row := range rows {
		if !all.Covers(row) {
			t.Fatalf("the set lacks %v", row)
		}
	}
	if len(all.Ranges) != maxUnsentRanges || all.Covers(UnsentRow(start, start.Add(-time.Millisecond))) {
		t.Errorf("the set has %d ranges, and a delay of %d", len(all.Ranges), all.Delay)
	}

	later := UnsentRow(start.AddDate(1, 0, 0), start.AddDate(1, 0, 0))
	if left := rows[0].Union(later).Without(rows[0]); !left.Covers(later) || left.Covers(rows[0]) {
		t.Errorf("after a release, %v is left", left)
	}
}
