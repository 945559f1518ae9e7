package state

import (
	"maps"
	"testing"
)

func TestFormerNamesFollowTheirColumns(t *testing.T) {
	var m Messages
	for _, step := range []struct {
		table   uint32
		columns []string
		former  map[string]string
	}{
		{1, []string{"a", "b"}, nil},
		{1, []string{"c", "b", "d"}, map[string]string{"a": "c"}},
		{1, []string{"e", "", "d"}, map[string]string{"a": "e", "c": "e", "b": ""}},
		{2, []string{"d", "e"}, map[string]string{"a": "e", "c": "e", "b": ""}}, // a dump renumbers the columns
		{2, []string{"d", "a", "b"}, map[string]string{"c": "a", "e": "a"}},
	} {
		if m = m.WithColumns(step.table, step.columns); !maps.Equal(m.Former, step.former) {
			t.Fatalf("with the columns %q, the former names are %q, want %q", step.columns, m.Former, step.former)
		}
	}
}
