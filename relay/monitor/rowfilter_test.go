package monitor

import (
	"testing"

	"walrelay/relay/monitor/probe"
)

func TestFilterIsReportedOnlyIfItExcludesAllNewRows(t *testing.T) {
	var c filterSearch
	for _, step := range []struct {
		name   string
		rows   probe.Filtered
		events int64
		want   bool
	}{
		{"rows before the first check", probe.Filtered{Excluded: 5, NextXID: 10}, 0, false},
		{"no new rows", probe.Filtered{NextXID: 11}, 0, false},
		{"excluded rows", probe.Filtered{Excluded: 1, NextXID: 12}, 0, true},
		{"a matching row", probe.Filtered{Excluded: 2, Matching: 1, NextXID: 13}, 0, false},
		{"a row that was published and deleted", probe.Filtered{Excluded: 1, NextXID: 14}, 1, false},
		{"excluded rows again", probe.Filtered{Excluded: 1, NextXID: 15}, 1, true},
	} {
		if c.observe(step.rows, step.events); c.excludesAll != step.want {
			t.Errorf("%s: excludesAll is %v", step.name, c.excludesAll)
		}
	}
}
