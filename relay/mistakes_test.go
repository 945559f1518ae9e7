package relay

import "testing"

func TestOtherServiceNeedsTwoObservations(t *testing.T) {
	var c serviceCheck
	for i, step := range []struct {
		other           string
		warns, rechecks bool
	}{
		{"", false, false},
		{"former", false, true},
		{"", false, false}, // the new leader has stored its name
		{"orders", false, true},
		{"billing", false, true},
		{"billing", true, false},
	} {
		if warns := c.observe(step.other); warns != step.warns || c.unconfirmed != step.rechecks {
			t.Errorf("step %d: warns %v and rechecks %v, want %+v", i, warns, c.unconfirmed, step)
		}
	}
}
