package inbox

import "testing"

// The receipt's consumption began at offset 10 and time 1000, and the server has changed since its commit of offset 30.
func TestRowThatARewindMayUse(t *testing.T) {
	for name, test := range map[string]struct {
		stored int64
		row    checkpoint
		want   verdict
		offset int64
	}{
		"stored after the commit, by the next owner": {noOffset, checkpoint{30, 2000}, inSync, 30},
		"ahead, from before a reset":                 {noOffset, checkpoint{50, 500}, recheck, 10},
		"behind, from before a reset":                {noOffset, checkpoint{5, 500}, recheck, 10},
		"late update of a former owner":              {noOffset, checkpoint{5, 2000}, recheck, 10},
		"restored to before a reset":                 {30, checkpoint{5, 500}, beforeReset, 5},
		"pruned":                                     {20, checkpoint{20, prunedAt}, unchecked, 20},
		"pruned, and stored after the commit":        {noOffset, checkpoint{20, prunedAt}, unchecked, 10},
		"restored":                                   {30, checkpoint{10, 2000}, rewind, 10},
	} {
		p := &position{next: 30, receipt: receipt{Stored: test.stored, First: checkpoint{10, 1000}}}
		db := storedPositions{server: serverID{Server: "new"}, byKey: map[positionKey]checkpoint{p.key(): test.row}}
		if got, has := p.compare(db, rewindPolicy{}); got != test.want || has.Offset != test.offset {
			t.Errorf("%s: verdict %d at offset %d, want %d at %d", name, got, has.Offset, test.want, test.offset)
		}
	}
}
