package inbox

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The consumer has fetched the offsets 0 to 9, and its next fetch begins at 20.
func TestGapBetweenTwoFetches(t *testing.T) {
	for name, test := range map[string]struct {
		logStart int64
		want     []gap
	}{
		"a hole":                      {0, nil},
		"a hole after deleted events": {10, nil},
		"deleted":                     {20, []gap{{10, 20, skippedDeleted}}},
		"deleted, then a hole":        {15, []gap{{10, 15, skippedDeleted}}},
		"deleted during the fetch":    {25, []gap{{10, 20, skippedDeleted}}},
	} {
		f := gapFinder{unread: noOffset}
		f.fetched(kgo.FetchPartition{Records: []*kgo.Record{{Offset: 0}, {Offset: 9}}})
		f.fetched(kgo.FetchPartition{LogStartOffset: test.logStart, Records: []*kgo.Record{{Offset: 20}}})
		if got := append(f.take(), f.take()...); !slices.Equal(got, test.want) {
			t.Errorf("%s: gaps %v, want %v", name, got, test.want)
		}
	}
}

func TestWhenAFormerPositionIsUsed(t *testing.T) {
	known := position{topicID: "01"}
	for name, test := range map[string]struct {
		former   formerPosition
		position position
		want     bool
	}{
		"pruned":            {formerPosition{offset: 10, pruned: true, logEnd: 10}, known, true},
		"not pruned":        {formerPosition{offset: 10, logEnd: 10}, known, false},
		"a shorter log":     {formerPosition{offset: 10, pruned: true, logEnd: 9}, known, false},
		"no topic id":       {formerPosition{offset: 10, pruned: true, logEnd: 10}, position{topicID: unknownTopicID}, false},
		"a start by a hook": {formerPosition{offset: 10, pruned: true, logEnd: 10}, position{topicID: "01", startByHook: true}, false},
	} {
		if got := test.former.resumes(&test.position); got != test.want {
			t.Errorf("%s: resumes is %t", name, got)
		}
	}
}
