package table

import (
	"testing"

	"walrelay/internal/rowstatus"
)

func orderedTable() Info {
	return Info{Layout: Layout{OrderedIDs: true, Sequence: 1}, Model: Model{integerID: true}}
}

func TestPollFloorNeedsAnOrdinaryTable(t *testing.T) {
	if !orderedTable().AllowsPollFloor() {
		t.Error("the default table has no floor")
	}
	for name, change := range map[string]func(*Info){
		"no ordered sequence": func(v *Info) { v.Layout.Sequence = 0 },
		"no index on the id":  func(v *Info) { v.Layout.OrderedIDs = false },
		"unindexed":           func(v *Info) { v.Layout.Unindexed = true },
		"order column":        func(v *Info) { v.Model.numbered = true },
		"status column":       func(v *Info) { v.Model.pending = []rowstatus.Column{{Name: "status"}} },
		"row-level security":  func(v *Info) { v.RowSecurity = true },
	} {
		v := orderedTable()
		change(&v)
		if v.AllowsPollFloor() {
			t.Errorf("%s: the table has a floor", name)
		}
	}
}
