package table

import (
	"math"
	"testing"
	"time"
)

func TestRowsAddedAmongTheNewest(t *testing.T) {
	type rows = map[string]uint32
	for name, c := range map[string]struct {
		before Newest
		now    rows
		want   int
	}{
		"no change":                       {Newest{NotPending: rows{"1": 90}, NextXID: 100}, rows{"1": 90}, 0},
		"two inserts":                     {Newest{NotPending: rows{"1": 90}, NextXID: 100}, rows{"1": 90, "2": 100, "3": 105}, 2},
		"an update of a published row":    {Newest{NotPending: rows{"1": 90}, NextXID: 100}, rows{"1": 101}, 0},
		"a delete uncovers an older row":  {Newest{NotPending: rows{"2": 90}, NextXID: 100}, rows{"1": 80}, 0},
		"the transaction ids wrap around": {Newest{NextXID: math.MaxUint32 - 5}, rows{"1": math.MaxUint32 - 6, "2": 4}, 1},
	} {
		if got := (Newest{NotPending: c.now}).AddedSince(c.before); got != c.want {
			t.Errorf("%s: %d rows, want %d", name, got, c.want)
		}
	}
}

func TestIsOld(t *testing.T) {
	now := time.Now()
	for created, want := range map[time.Time]bool{now: false, now.Add(-23 * time.Hour): false, now.Add(-25 * time.Hour): true, {}: false, time.Unix(0, 0): false} {
		if got := IsOld(created, now); got != want {
			t.Errorf("created at %v: %v", created, got)
		}
	}
}

func TestMovedRowsAreNoInserts(t *testing.T) {
	before := Newest{Inserts: 10, Parts: map[uint32]part{1: {Inserts: 10, Default: true}}}
	for name, c := range map[string]struct {
		now  Newest
		want int64
	}{
		"a move and two inserts":          {Newest{Inserts: 22, Parts: map[uint32]part{1: {Inserts: 10, Deletes: 10, Default: true}, 2: {Inserts: 12}}}, 2},
		"retention in the same partition": {Newest{Inserts: 12, Parts: map[uint32]part{1: {Inserts: 12, Deletes: 10, Default: true}}}, 2},
	} {
		if got := c.now.InsertsSince(before); got != c.want {
			t.Errorf("%s: %d inserts, want %d", name, got, c.want)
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
