package delivery

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
)

// Bisect rejects exactly the invalid rows, and publishes the others once and in the order of their partition.
func TestBisect(t *testing.T) {
	const total, partitions = 1000, 3
	for _, count := range []int{0, 1, 2, 50, total} {
		invalid := rand.New(rand.NewPCG(1, uint64(count))).Perm(total)[:count]
		rows := make([]int, total)
		done := make([]bool, total)
		requests := 0

		for i := range rows {
			rows[i] = i
		}

		next := [partitions]int{0, 1, 2}
		complete := func(row int, valid bool) {
			if row != next[row%partitions] || valid == slices.Contains(invalid, row) {
				t.Fatalf("%d invalid rows: row %d completed as valid=%v; the next rows are %v", count, row, valid, next)
			}
			done[row] = true
			next[row%partitions] = row + partitions
		}

		send := func(group []int) (rejection, _ error) {
			requests++
			var rejected [partitions]bool
			for _, row := range group {
				if slices.Contains(invalid, row) {
					rejected[row%partitions] = true
					rejection = errors.New("rejected")
				}
			}

			for _, row := range group {
				if !rejected[row%partitions] {
					complete(row, true)
				}
			}
			return rejection, nil
		}

		err := Bisect(rows, send, func(row int, _ error) error { complete(row, false); return nil }, func(row int) bool { return done[row] })
		if err != nil || slices.Contains(done, false) {
			t.Errorf("%d invalid rows: error %v, first unfinished row %d", count, err, slices.Index(done, false))
		}
		if limit := min(15*(count+1), total+15*partitions+count); requests > limit {
			t.Errorf("%d invalid rows: %d requests, want at most %d", count, requests, limit)
		}
	}
}

func TestBisectStopsAtAnError(t *testing.T) {
	halt := errors.New("halt")
	sent := 0
	send := func([]int) (rejection, _ error) { sent++; return errors.New("rejected"), nil }
	err := Bisect([]int{1, 2}, send, func(int, error) error { return halt }, func(int) bool { return false })
	if !errors.Is(err, halt) || sent != 1 {
		t.Errorf("error %v after %d requests, want %v after 1", err, sent, halt)
	}
}
