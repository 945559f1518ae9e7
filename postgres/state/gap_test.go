package state

import (
	"encoding/json"
	"fmt"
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

func TestSlotRecordWithHorizon(t *testing.T) {
	want := SlotRecord{Slot: "s", Confirmed: 10, Limit: 11, Timeline: 2, Horizon: Horizon{XID: 1<<32 + 7, At: 1700000000}}
	var got, moved, again, earlier SlotRecord
	if err := got.merge(want.text(), 11, true); err != nil || got != want {
		t.Errorf("got %+v and error %v; want %+v", got, err, want)
	}
	if err := moved.merge(want.text(), 11, false); err != nil || moved.Horizon != (Horizon{At: want.Horizon.At}) {
		t.Errorf("in another cluster: got %+v and error %v; want only the time of the horizon", moved, err)
	}
	if err := again.merge(moved.text(), 11, true); err != nil || again.Horizon != moved.Horizon {
		t.Errorf("stored in that cluster: got %+v and error %v; want %+v", again, err, moved)
	}

	_, err := fmt.Sscanf(want.text(), recordFormat,
		&earlier.Slot, (*uint64)(&earlier.Confirmed), &earlier.DeletedAt, (*uint64)(&earlier.Verified), &earlier.Timeline)
	if err != nil || earlier.Timeline != 2 {
		t.Errorf("an earlier release reads %+v and error %v", earlier, err)
	}
}
