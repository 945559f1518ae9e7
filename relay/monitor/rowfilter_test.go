package monitor

import (
	"testing"

	"walrelay/postgres/table"
)

func TestFilterIsReportedOnlyIfItExcludesAllNewRows(t *testing.T) {
	var c filterSearch
	for _, step := range []struct {
		name   string
		rows   table.Filtered
		events int64
		want   bool
	}{
		{"rows before the first check", table.Filtered{Excluded: 5, NextXID: 10}, 0, false},
		{"no new rows", table.Filtered{NextXID: 11}, 0, false},
		{"excluded rows", table.Filtered{Excluded: 1, NextXID: 12}, 0, true},
		{"a matching row", table.Filtered{Excluded: 2, Matching: 1, NextXID: 13}, 0, false},
		{"a row that was published and deleted", table.Filtered{Excluded: 1, NextXID: 14}, 1, false},
		{"excluded rows again", table.Filtered{Excluded: 1, NextXID: 15}, 1, true},
	} {
		if c.observe(step.rows, step.events); c.excludesAll != step.want {
			t.Errorf("%s: excludesAll is %v", step.name, c.excludesAll)
		}
	}
}
