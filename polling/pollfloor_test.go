package polling

import (
	"math"
	"testing"
	"time"

	"walrelay/postgres/finalid"
	"walrelay/postgres/table"
	"walrelay/test/storetest"
)

const noFloor, noRow = math.MinInt64, math.MaxInt64

func emptyFloor() *pollFloor { return &pollFloor{id: noFloor, final: finalid.NewTracker()} }

func TestPollFloorMoves(t *testing.T) {
	type step struct {
		sequence table.SequenceState
		writers  finalid.Writers
		first    int64
		full     bool
		fast     bool
		want     int64
		missed   bool
	}

	at := func(last int64) table.SequenceState { return table.SequenceState{Filenode: 1, Last: last} }
	running := func(ids ...string) finalid.Writers { return finalid.Writers{Running: ids} }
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
			{sequence: at(300), writers: finalid.Writers{Running: []string{"renamed"}, Prepared: true}, first: noRow, want: 101},
			{sequence: at(300), first: noRow, want: 301}},
		"pending again":     {raised, {sequence: at(100), full: true, first: 7, want: 7, missed: true}, raised},
		"snapshot released": {raised, {sequence: at(200), full: true, fast: true, first: noRow, want: noFloor}},
		"setval":            {raised, {sequence: at(5), first: 1, want: 1}},
		"restarted and overtaken": {raised,
			{sequence: table.SequenceState{Filenode: 2, Last: 500}, first: 1, want: 1}},
		"no longer ordered": {raised, {first: noRow, want: noFloor}},
	} {
		f := emptyFloor()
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
			if f.id != s.want || f.missed != s.missed {
				t.Errorf("%s, step %d: the floor is %d and missed is %t, want %d and %t", name, i, f.id, f.missed, s.want, s.missed)
			}
			if ordinary := f.filter() == nil; ordinary != (s.want == noFloor) {
				t.Errorf("%s, step %d: the filter is %q", name, i, f.filter())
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
		f := pollFloor{slow: c.slow, rows: c.rows, stepped: now.Add(-c.stepped), searchedFull: now.Add(-c.searched)}
		if step, full := f.due(now); step != c.wantStep || full != c.wantFull {
			t.Errorf("%s: step = %t, full = %t, want %t and %t", c.name, step, full, c.wantStep, c.wantFull)
		}
	}

	f := emptyFloor()
	if step, full := f.due(now); !step || !full {
		t.Error("a session does not begin with a full search")
	}
	if d := f.limitWait(time.Minute, now); d != time.Minute {
		t.Errorf("without a floor, the wait is %v", d)
	}

	f.id = 100
	f.searchedFull = now
	for ago, want := range map[time.Duration]time.Duration{20 * time.Second: 10 * time.Second, time.Hour: time.Second} {
		if d := f.limitWait(time.Minute, now.Add(ago)); d != want {
			t.Errorf("%v after a full search, the wait is %v, want %v", ago, d, want)
		}
	}
}

// The floor applies only to the sequence for which it was found.
func TestPollFloorBelongsToItsSequence(t *testing.T) {
	r := storetest.New(t, "")
	r.Exec(t, "INSERT INTO outbox (aggregate_type, aggregate_id, event_type) SELECT '', '', '' FROM generate_series(1, 6)")

	filenode := r.List(t, "SELECT pg_relation_filenode(pg_get_serial_sequence('outbox', 'id'))")
	for floor, want := range map[string]string{"'{5," + filenode + "}'": "5 6", "'{5,1}'": "1 2 3 4 5 6"} {
		r.Expect(t, "/* walrelay:above */ SELECT id FROM outbox WHERE "+aboveFloorSQL(r.Info, "id", floor)+" ORDER BY id", want)
	}
}
