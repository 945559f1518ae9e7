package inbox

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestBatchSizeFollowsTheHandlersSpeed(t *testing.T) {
	for perEvent, want := range map[time.Duration][]int{
		0:                     {1, 100, 100},
		time.Millisecond:      {1, 100, 100},
		30 * time.Millisecond: {1, 34, 34},
		time.Minute:           {1, 1, 1},
	} {
		var pace batchPace
		var sizes []int
		for range want {
			size := pace.next(time.Now())
			sizes = append(sizes, size)
			pace.committed(size, time.Duration(size)*perEvent, defaultBatchTimeout, defaultBatchSize)
		}

		if !slices.Equal(sizes, want) {
			t.Errorf("%s per event: sizes %v, want %v", perEvent, sizes, want)
		}
	}
}

func TestBatchesResumeAfterAFailure(t *testing.T) {
	now := time.Now()
	later := now.Add(failedBatchFactor * time.Second)
	pace := batchPace{size: 100}

	pace.failed(2, time.Second, now)
	if got := []int{pace.next(later), pace.next(later), pace.next(later)}; !slices.Equal(got, []int{0, 0, 1}) {
		t.Errorf("after the pause: sizes %v, want the two events singly", got)
	}

	pace.failed(1, time.Second, now)
	if got := []int{pace.next(now), pace.next(later.Add(-1)), pace.next(later)}; !slices.Equal(got, []int{0, 0, 1}) {
		t.Errorf("during the pause: sizes %v, want no batch until it ends", got)
	}
}

// allNew is the result of claiming a batch without duplicates.
type allNew struct{}

func (allNew) Scan(results ...any) error {
	*results[0].(*string) = strings.Repeat("1", defaultBatchSize)
	return nil
}

// The handler ignores its context, which a single connection never cancels.
func TestExpiredBatchStartsNoFurtherEvent(t *testing.T) {
	for _, singleConn := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			var canceled []bool
			s, log := sessionWithoutDatabase(t, func(ctx context.Context, _ struct{}, _ Event) error {
				time.Sleep(900 * time.Millisecond)
				canceled = append(canceled, ctx.Err() != nil)
				return nil
			})
			s.inbox.singleConn = singleConn
			s.inbox.row = func(context.Context, struct{}, string, ...any) interface{ Scan(...any) error } { return allNew{} }

			if s.handleBatch(t.Context(), &partition{}, slices.Repeat([]*queuedEvent{{}}, 10)) == nil {
				t.Error("the batch was committed")
			}
			if want := []bool{false, false, !singleConn}; !slices.Equal(canceled, want) || !strings.Contains(log.String(), "exceeded BatchTimeout") {
				t.Errorf("the contexts were canceled: %v, want %v; log: %s", canceled, want, log)
			}
		})
	}
}
