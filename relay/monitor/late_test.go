package monitor

import (
	"testing"
	"time"

	"walrelay/postgres/slot"
)

func TestLateStream(t *testing.T) {
	const s = time.Second
	decoding := slot.Stall{Text: "it is decoding"}
	for name, c := range map[string]struct {
		lag    slotLag
		sample sample
		late   time.Duration
		want   string
	}{
		"on time":               {lag: slotLag{Unconfirmed: 5 * s}},
		"briefly behind":        {lag: slotLag{Unreceived: s, Cause: decoding}},
		"walsender is idle":     {lag: slotLag{Unconfirmed: 20 * s, Unreceived: 20 * s}},
		"received, unconfirmed": {lag: slotLag{Unconfirmed: 40 * s, Cause: decoding}},
		"no event waits": {slotLag{Unreceived: 7 * s, Cause: decoding}, sample{Counted: true}, 7 * s,
			"The stream is late by 7s, but no event is waiting: it is decoding"},
		"events wait": {slotLag{Unreceived: 7 * s, Cause: decoding}, sample{Counted: true, Pending: 40}, 7 * s,
			"The stream is late by 7s, and 40 events are waiting: it is decoding"},
		"table shows nothing": {slotLag{Unreceived: 7 * s, Cause: decoding}, sample{Counted: true, WALOnly: true}, 7 * s,
			"The stream is late by 7s: it is decoding"},
		"for over a minute": {slotLag{Unconfirmed: 90 * s, Unreceived: 90 * s, Cause: decoding}, sample{}, 90 * s,
			"The slot has been lagging for 1m30s: it is decoding"},
	} {
		c.sample.HasLeader = true
		c.sample.SlotLag = &c.lag
		c.sample.Slot = &SlotState{Status: slot.Status{At: time.Now()}}
		got := ""
		for _, todo := range c.sample.slotToDo(Snapshot{}) {
			got += todo.Text
		}
		if got != c.want || c.lag.late() != c.late {
			t.Errorf("%s: late by %v with %q, want %v with %q", name, c.lag.late(), got, c.late, c.want)
		}
	}
}
