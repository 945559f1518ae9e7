package delivery

import (
	"reflect"
	"testing"

	"walrelay/checkpoint"
)

// A relay can meet the lock of its own last connection at every restart. If it then forgot the work for which it has
// restarted, it would never do that work.
func TestForgetKeepsOnlyWhatIsSafe(t *testing.T) { // seed 31008676
	want := Carried{Missed: []string{"7"}, Remainder: true, Stream: StreamClaim{Process: "2-a", Name: "slot publication"}}
	c := want
	c.Unsettled, c.Table, c.ToPolling = make([]checkpoint.Pending, 1), 16384, true
	if c.Forget(); !reflect.DeepEqual(c, want) {
		t.Errorf("got %+v, want %+v", c, want)
	}
}
