package probe

import (
	"math"
	"testing"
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
