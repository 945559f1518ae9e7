package monitor

import (
	"testing"
	"time"

	"walrelay/relay/monitor/probe"
)

func TestBacklogClock(t *testing.T) {
	const day = 24 * 3600
	start := time.Now()
	at := func(seconds int) time.Time { return start.Add(time.Duration(seconds) * time.Second) }

	// A reading is a sample at some second, and the lag that it must report.
	type reading struct {
		at      int
		xids    []uint64 // of the first pending rows
		next    uint64
		claimed int // by created_at, in seconds; 0 if it is unset or in the future
		want    int // -1 if it is unknown
	}

	ids := func(xids ...uint64) []uint64 { return xids }
	checkpointAfterRow := probe.ServerCheckpoint{At: at(-100), Oldest: 8, NextXID: 9}
	for name, c := range map[string]struct {
		checkpoint probe.ServerCheckpoint
		more       bool
		readings   []reading
	}{
		"healthy, with old event times": {readings: []reading{
			{0, ids(5), 6, day, -1}, {5, ids(20, 21), 22, day, 0}, {10, ids(40), 41, day, 0}, {15, ids(60), 61, day, 0}}},
		"healthy, with long transactions": {readings: []reading{
			{0, ids(5), 100, 600, -1}, {5, ids(6), 200, 600, 0}, {10, ids(7), 300, 600, 0}, {15, ids(8), 400, 600, 0}}},
		"outage, with old event times": {readings: []reading{
			{0, nil, 0, 0, 0}, {15, ids(5), 6, day, 0}, {75, ids(5, 6), 7, day, 60}, {80, nil, 0, 0, 0}}},
		"outage, without event times": {readings: []reading{
			{0, ids(5), 6, 0, -1}, {150, ids(5, 9), 10, 0, 150}, {310, ids(5, 9), 10, 0, 310}}},
		"a long transaction commits in an outage": {more: true, readings: []reading{
			{0, nil, 0, 0, 0}, {5, ids(50), 51, 1, 0}, {105, ids(7), 90, 900, 100}}},
		"a backlog that moves too slowly": {more: true, readings: []reading{
			{0, nil, 0, 0, 0}, {10, ids(1), 100, 0, 0}, {20, ids(50), 200, 0, 10}, {30, ids(99), 300, 0, 20}, {40, ids(150), 400, 0, 20}}},
		"restart in an outage": {readings: []reading{
			{0, ids(5), 6, 3600, -1}, {5, ids(5), 6, 3605, -1}, {10, ids(5), 6, 3610, 3610}}},
		"restart, with a new row": {readings: []reading{{0, ids(5), 6, 1, 0}}},
		"restart during catch-up": {more: true, readings: []reading{
			{0, ids(5), 900, 3600, -1}, {10, ids(300), 910, 2400, 2400}, {20, ids(905), 920, day, 10}}},
		"crash loop":                      {checkpointAfterRow, false, []reading{{0, ids(5), 10, 3600, 3600}}},
		"crash loop, without event times": {checkpointAfterRow, false, []reading{{0, ids(5), 10, 0, 100}}},
		"restart, with old times in rows after the checkpoint": {checkpointAfterRow, false, []reading{
			{0, ids(9), 10, day, -1}, {10, ids(9), 10, day, 110}}},
		"restart, with a transaction that spans the checkpoint": {checkpointAfterRow, false, []reading{{0, ids(8), 10, 600, -1}}},
		"PostgreSQL was unreachable": {readings: []reading{
			{0, nil, 0, 0, 0}, {1000, ids(5), 6, day, -1}, {1010, ids(5), 6, day, 1010}}},
		"PostgreSQL was unreachable after a restart": {readings: []reading{
			{0, ids(5), 6, 3600, -1}, {1000, ids(5), 7, 4600, 4600}}},
	} {
		var clock backlogClock
		for _, r := range c.readings {
			head := probe.Head{Rows: int64(len(r.xids)), More: c.more && r.xids != nil, XIDs: r.xids, NextXID: r.next, Claimed: time.Duration(r.claimed) * time.Second}
			clock.observe(at(r.at), head, c.checkpoint)
			got, dated := clock.age(at(r.at), stallGrace)
			if !dated {
				got = -time.Second
			}
			if got != time.Duration(r.want)*time.Second {
				t.Errorf("%s: the lag after %d s is %v, want %d s", name, r.at, got, r.want)
			}
		}
	}
}

// Rows that were committed while samples failed have waited since then, however short the outage was.
func TestLagAfterFailedSamples(t *testing.T) {
	for claimed, want := range map[time.Duration]time.Duration{
		35 * time.Second: 35 * time.Second,
		24 * time.Hour:   -1, // backdated, so the lag is unknown
		0:                -1, // the table has no created_at
	} {
		start := time.Now()
		end := start.Add(40 * time.Second)

		var clock backlogClock
		clock.observe(start, probe.Head{}, probe.ServerCheckpoint{})
		clock.interrupted = true
		clock.observe(end, probe.Head{Rows: 195, XIDs: []uint64{5, 6}, NextXID: 7, Claimed: claimed}, probe.ServerCheckpoint{})

		got, dated := clock.age(end, stallGrace)
		if !dated {
			got = -1
		}
		if got != want || !clock.watched(end) {
			t.Errorf("with an age of %v by created_at, the lag is %v, want %v; watched: %v", claimed, got, want, clock.watched(end))
		}
	}
}
