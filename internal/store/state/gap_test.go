package state

import (
	"encoding/json"
	"testing"
)

func TestGapUnrecovered(t *testing.T) {
	for stored, want := range map[string]bool{
		`{}`: false,
		`{"cause":"slot_gone","open":true,"wal_only":false}`:                 false,
		`{"cause":"slot_gone","open":false,"wal_only":true}`:                 true, // as earlier releases store it
		`{"cause":"slot_gone","open":true,"wal_only":true,"recovered":true}`: false,
	} {
		var g Gap
		if err := json.Unmarshal([]byte(stored), &g); err != nil || g.Unrecovered() != want {
			t.Errorf("%s: Unrecovered() = %v, %v; want %v", stored, g.Unrecovered(), err, want)
		}
	}
}
