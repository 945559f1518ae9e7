package slotlifecycle

import (
	"strings"
	"testing"
)

func TestUnloggedPartitionIsReportedOnceUntilItIsLogged(t *testing.T) {
	ctl, log := newOffline()
	for _, partitions := range [][]string{{"a"}, {"a", "b"}, {"b"}, {"a", "b"}} {
		ctl.publication.reportUnlogged(partitions)
	}
	for name, want := range map[string]int{"a": 2, "b": 1} {
		if got := strings.Count(log.String(), "relation="+name); got != want {
			t.Errorf("partition %s was reported %d times, want %d", name, got, want)
		}
	}
}
