package table

import (
	"math"
	"testing"
	"time"

	"walrelay/internal/rowstatus"
)

const noFloor, noRow = math.MinInt64, math.MaxInt64

func orderedTable() Info {
	return Info{Layout: Layout{OrderedIDs: true, sequence: 1}, Model: Model{integerID: true}}
}

func TestPollFloorNeedsAnOrdinaryTable(t *testing.T) {
	if NewPollFloor(orderedTable()) == nil {
		t.Error("the default table has no floor")
	}
	for name, change := range map[string]func(*Info){
		"no ordered sequence": func(v *Info) { v.Layout.sequence = 0 },
		"no index on the id":  func(v *Info) { v.Layout.OrderedIDs = false },
		"unindexed":           func(v *Info) { v.Layout.Unindexed = true },
		"order column":        func(v *Info) { v.Model.numbered = true },
		"status column":       func(v *Info) { v.Model.pending = []rowstatus.Column{{Name: "status"}} },
		"row-level security":  func(v *Info) { v.RowSecurity = true },
	} {
		v := orderedTable()
		change(&v)
		if NewPollFloor(v) != nil {
			t.Errorf("%s: the table has a floor", name)
		}
	}
}

func TestPollFloorMoves(t *testing.T) {
	type step struct {
		sequence sequenceState
		writers  writers
		first    int64
		full     bool
		fast     bool
		want     int64
		missed   bool
	}

	at := func(last int64) sequenceState { return sequenceState{filenode: 1, last: last} }
	running := func(ids ...string) writers { return writers{running: ids} }
	raised := step{sequence: at(100), first: noRow, want: 101}
	for name, steps := range map[string][]step{
		"no writers":  {raised, {sequence: at(200), first: noRow, want: 201}},
		"pending row": {{sequence: at(100), first: 40, want: 40}, raised},
		"long writer": {raised,
			{sequence: at(200), writers: running("a", "b"), first: noRow, want: 101},
			{sequence: at(300), writers: running("a", "c"), first: noRow, want: 101},
			{sequence: at(400), writers: running("c"), first: 150, want: 150},
			{sequence: at(500), writers: running("c"), first: noRow, want: 201}},
		"prepared transaction": {raised,
			{sequence: at(200), writers: running("a"), first: noRow, want: 101},
			{sequence: at(300), writers: writers{running: []string{"renamed"}, prepared: true}, first: noRow, want: 101},
			{sequence: at(300), first: noRow, want: 301}},
		"pending again":     {raised, {sequence: at(100), full: true, first: 7, want: 7, missed: true}, raised},
		"snapshot released": {raised, {sequence: at(200), full: true, fast: true, first: noRow, want: noFloor}},
		"setval":            {raised, {sequence: at(5), first: 1, want: 1}},
		"restarted and overtaken": {raised,
			{sequence: sequenceState{filenode: 2, last: 500}, first: 1, want: 1}},
		"no longer ordered": {raised, {first: noRow, want: noFloor}},
	} {
		f := NewPollFloor(orderedTable())
		f.move(search{from: noFloor, first: noRow, pages: slowSearchPages}, time.Now())
		for i, s := range steps {
			f.observe(s.sequence, s.writers)
			found := search{from: f.id, first: s.first, pages: slowSearchPages}
			if s.full {
				found.from = noFloor
			}
			if s.fast {
				found.pages--
			}
			if s.first < found.from {
				t.Errorf("%s, step %d: a search from %d misses row %d", name, i, found.from, s.first)
			}

			f.move(found, time.Now())
			if f.id != s.want || f.Missed() != s.missed {
				t.Errorf("%s, step %d: the floor is %d and missed is %t, want %d and %t", name, i, f.id, f.Missed(), s.want, s.missed)
			}
			if ordinary := f.Filter() == nil; ordinary != (s.want == noFloor) {
				t.Errorf("%s, step %d: the filter is %q", name, i, f.Filter())
			}
		}
	}
}

func TestPollFloorSchedule(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		name               string
		slow               bool
		rows               int
		stepped, searched  time.Duration // ago
		wantStep, wantFull bool
	}{
		{name: "idle", stepped: time.Hour, searched: time.Hour},
		{name: "few rows", rows: 1, stepped: 29 * time.Second, searched: 29 * time.Second},
		{name: "few rows, later", rows: 1, stepped: 30 * time.Second, searched: 30 * time.Second, wantStep: true, wantFull: true},
		{name: "many rows", rows: raiseRows, wantStep: true, wantFull: true},
		{name: "slow", slow: true, rows: 1},
		{name: "slow, many rows", slow: true, rows: raiseRows, wantStep: true},
		{name: "slow, a second later", slow: true, stepped: time.Second, searched: 29 * time.Second, wantStep: true},
		{name: "slow and idle", slow: true, searched: 30 * time.Second, wantStep: true, wantFull: true},
	} {
		f := PollFloor{slow: c.slow, rows: c.rows, stepped: now.Add(-c.stepped), searchedFull: now.Add(-c.searched)}
		if step, full := f.due(now); step != c.wantStep || full != c.wantFull {
			t.Errorf("%s: step = %t, full = %t, want %t and %t", c.name, step, full, c.wantStep, c.wantFull)
		}
	}

	f := NewPollFloor(orderedTable())
	if step, full := f.due(now); !step || !full {
		t.Error("a session does not begin with a full search")
	}
	if d := f.LimitWait(time.Minute, now); d != time.Minute {
		t.Errorf("without a floor, the wait is %v", d)
	}

	f.id = 100
	f.searchedFull = now
	for ago, want := range map[time.Duration]time.Duration{20 * time.Second: 10 * time.Second, time.Hour: time.Second} {
		if d := f.LimitWait(time.Minute, now.Add(ago)); d != want {
			t.Errorf("%v after a full search, the wait is %v, want %v", ago, d, want)
		}
	}
}
