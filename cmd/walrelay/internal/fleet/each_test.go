package fleet

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

func TestEachIsBoundedAndOrdered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		items := []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}
		first := make(chan struct{})
		others := make(chan struct{})
		var started atomic.Int32
		var got []int
		go Each(t.Context(), items, func(i int) (int, error) {
			started.Add(1)
			if i == 0 {
				<-first
			}
			<-others
			return i, nil
		}, func(_, result int, _ error) { got = append(got, result) })

		synctest.Wait()
		if n := started.Load(); n != Workers {
			t.Errorf("%d items run at a time, want %d", n, Workers)
		}

		close(others)
		synctest.Wait()
		if n := started.Load(); int(n) != len(items) {
			t.Errorf("only %d items have started while the first is blocked", n)
		}

		close(first)
		synctest.Wait()
		if !slices.Equal(got, items) {
			t.Errorf("the results are %v, want %v", got, items)
		}
	})
}

func TestEachReportsItemsAfterCancellation(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	canceled := 0
	Each(ctx, make([]int, 9), func(int) (int, error) { return 0, nil }, func(_, _ int, err error) {
		if errors.Is(err, context.Canceled) {
			canceled++
		}
	})
	if canceled != 9 {
		t.Errorf("%d of 9 items were canceled", canceled)
	}
}
