package pgfake

import (
	"iter"
	"slices"
)

// open iterates over committed pending rows in polling order, optionally only the visible ones.
func (t *table) open(visible bool) iter.Seq[*row] {
	if t.waiting == nil {
		t.waiting = []*row{}
		for _, r := range t.rows {
			if r.marked.IsZero() {
				t.waiting = append(t.waiting, r)
			}
		}
		slices.SortFunc(t.waiting, before)
	}

	for len(t.waiting) > 0 && !t.waits(t.waiting[0]) {
		t.waiting = t.waiting[1:]
	}

	return func(yield func(*row) bool) {
		for _, r := range t.waiting {
			if t.waits(r) && (r.txn.shown || !visible) && !yield(r) {
				return
			}
		}
	}
}

func (t *table) waits(r *row) bool { return r.marked.IsZero() && t.rows[r.ID] == r }

// put adds a row of a transaction that commits.
func (t *table) put(r *row) {
	t.rows[r.ID] = r
	if n := len(t.waiting); t.waiting != nil && (n == 0 || before(t.waiting[n-1], r) < 0) {
		t.waiting = append(t.waiting, r)
		return
	}
	t.waiting = nil
}

// lowest returns up to limit visible pending rows.
func (t *table) lowest(limit int) []*row {
	var rows []*row
	for r := range t.open(true) {
		if len(rows) == limit {
			break
		}
		rows = append(rows, r)
	}
	return rows
}
