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

func TestIsRestored(t *testing.T) {
	now := time.Now()
	for created, want := range map[time.Time]bool{now: false, now.Add(-23 * time.Hour): false, now.Add(-25 * time.Hour): true, {}: false, time.Unix(0, 0): false} {
		if got := IsRestored(created, now); got != want {
			t.Errorf("created at %v: %v", created, got)
		}
	}
}
