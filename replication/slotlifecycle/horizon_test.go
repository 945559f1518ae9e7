package slotlifecycle

import (
	"testing"

	"github.com/jackc/pglogrepl"

	"walrelay/postgres/state"
)

func TestNextHorizon(t *testing.T) {
	sample := func(oldest, next uint64, end pglogrepl.LSN) state.Transactions {
		return state.Transactions{Oldest: oldest, Next: state.Horizon{XID: next}, End: end}
	}
	for name, c := range map[string]struct {
		samples   []state.Transactions
		delivered pglogrepl.LSN
		want      uint64
	}{
		"no sample":                       {nil, 900, 5},
		"delivered":                       {[]state.Transactions{sample(10, 10, 100)}, 100, 10},
		"not delivered":                   {[]state.Transactions{sample(10, 10, 100)}, 99, 5},
		"a later sample does not delay":   {[]state.Transactions{sample(10, 10, 100), sample(20, 20, 200)}, 150, 10},
		"an older transaction runs":       {[]state.Transactions{sample(8, 10, 100), sample(9, 20, 200)}, 900, 5},
		"it has ended, and is on its way": {[]state.Transactions{sample(8, 10, 100), sample(15, 20, 200)}, 199, 5},
		"it has ended, and is delivered":  {[]state.Transactions{sample(8, 10, 100), sample(15, 20, 200)}, 200, 10},
	} {
		var n nextHorizon
		for _, s := range c.samples {
			n.observe(s)
		}
		if got := n.advance(state.Horizon{XID: 5}, c.delivered); got.XID != c.want {
			t.Errorf("%s: the horizon is %d, want %d", name, got.XID, c.want)
		}
	}
}
