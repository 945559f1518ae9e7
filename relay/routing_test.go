package relay

import (
	"testing"

	"walrelay/postgres/state"
)

func TestDifferenceFromTheLeaderNeedsTwoObservations(t *testing.T) {
	var c leaderCheck
	for i, step := range []struct {
		leader, shown   string
		warns, rechecks bool
	}{
		{"", "", false, false},
		{"former", "", false, true},
		{"", "", false, false}, // the new leader has stored its settings
		{"orders", "", false, true},
		{"billing", "", false, true},
		{"billing", "billing", true, false},
		{"orders", "billing", false, true}, // an alert must not restart its wait
		{"", "", false, false},
	} {
		var d state.Differences
		if step.leader != "" {
			d = state.Differences{{Variable: "ROUTER_SERVICE", Own: "shop", Stored: step.leader}}
		}

		warns := c.observe(d)
		shown := ""
		if confirmed := c.confirmed.Load(); confirmed != nil && len(*confirmed) > 0 {
			shown = (*confirmed)[0].Stored
		}
		if warns != step.warns || c.unconfirmed != step.rechecks || shown != step.shown {
			t.Errorf("step %d: warns %v, rechecks %v and shows %q, want %+v", i, warns, c.unconfirmed, shown, step)
		}
	}
}
