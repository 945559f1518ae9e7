package monitor

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"walrelay/delivery"
	"walrelay/relay/monitor/probe"
)

func TestWhenTheSearchForIgnoredRowsIsDue(t *testing.T) {
	now := time.Now()
	leader := Progress{Leader: true, Since: now.Add(-time.Hour)}
	just := ignoredSearch{checked: now.Add(-sampleInterval), session: leader.Since}
	earlier := ignoredSearch{checked: now.Add(-searchInterval), session: leader.Since}
	for name, c := range map[string]struct {
		search             ignoredSearch
		progress           Progress
		streamCounts, want bool
	}{
		"a standby":                 {},
		"paused":                    {progress: Progress{Leader: true, Paused: true}},
		"a stream that has started": {progress: leader, streamCounts: true, want: true},
		"a stream later":            {search: earlier, progress: leader, streamCounts: true},
		"polling, just checked":     {search: just, progress: leader},
		"polling later":             {search: earlier, progress: leader, want: true},
		"polling in a new session":  {search: just, progress: Progress{Leader: true, Since: now}, want: true},
	} {
		if got := c.search.due(now, c.progress, c.streamCounts); got != c.want {
			t.Errorf("%s: due is %v", name, got)
		}
	}
}

func TestMarkedNothing(t *testing.T) {
	idle := Progress{Leader: true, Since: time.Now(), Received: 7, Settled: 7}
	if !markedNothing(idle, idle) || markedNothing(Progress{}, idle) {
		t.Error("want true for an idle leader, but not at its first check")
	}

	for name, change := range map[string]func(*Progress){
		"another session":           func(p *Progress) { p.Since = p.Since.Add(time.Second) },
		"no longer the leader":      func(p *Progress) { p.Leader = false },
		"paused":                    func(p *Progress) { p.Paused = true },
		"a mark":                    func(p *Progress) { p.Settled++ },
		"a mark not yet counted":    func(p *Progress) { p.Received++ },
		"an earlier row's due mark": func(p *Progress) { p.Counts = delivery.Counts{Unsettled: 1} },
	} {
		after := idle
		change(&after)
		if markedNothing(idle, after) {
			t.Errorf("%s: the relay's own marks would count as ignored rows", name)
		}
	}
}

func TestOnlyInsertedRowsCountAsIgnored(t *testing.T) {
	type rows = map[string]uint32
	idle := Progress{Leader: true, Since: time.Now()}
	var search ignoredSearch
	for _, step := range []struct {
		name   string
		newest probe.Newest
		want   int
	}{
		{"the first check", probe.Newest{NotPending: rows{"a": 90}, NextXID: 100, Inserts: 50}, 0},
		{"an insert that the statistics lack", probe.Newest{NotPending: rows{"a": 90, "b": 100}, NextXID: 101, Inserts: 50}, 0},
		{"the statistics catch up", probe.Newest{NotPending: rows{"a": 90, "b": 100}, NextXID: 101, Inserts: 51}, 1},
		{"an update moves published rows to the last page", probe.Newest{NotPending: rows{"c": 101, "d": 101}, NextXID: 102, Inserts: 51}, 0},
		{"one insert follows", probe.Newest{NotPending: rows{"c": 101, "d": 101, "e": 102}, NextXID: 103, Inserts: 52}, 1},
		{"the statistics are reset", probe.Newest{NotPending: rows{"f": 103}, NextXID: 104}, 0},
		{"an insert after that", probe.Newest{NotPending: rows{"f": 103, "g": 104}, NextXID: 105, Inserts: 1}, 1},
	} {
		if got := search.compare(step.newest, idle, idle); got != step.want {
			t.Errorf("%s: %d rows, want %d", step.name, got, step.want)
		}
	}
}

func TestIgnoredRowsAreReportedWhileNothingIsPublished(t *testing.T) {
	r := new(constantRelay)
	m := New(Target{}, r, slog.New(slog.DiscardHandler))
	expect := func(situation, want string) {
		t.Helper()
		m.observeProgress()
		got := ""
		for _, todo := range m.ignoredToDo(r.snap, &sample{PendingIf: "status = 'NEW'"}) {
			got += todo.Text
		}
		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: the status has %q, want %q", situation, got, want)
		}
	}

	expect("at the start", "")
	r.snap.Progress.Ignored = 2
	expect("only ignored rows", "2 so far, and nothing has been published since. A row is pending if status = 'NEW'")

	r.snap.Progress.Published = 1
	expect("an event follows", "")
	m.stall.mu.acked = time.Now().Add(-stalledAfter)
	expect("a minute after that event", "")

	r.snap.Progress.Ignored = 5
	expect("further rows", "3 so far")
	m.stall.mu.acked = time.Now()
	expect("further rows soon after an event", "")

	m.stall.mu.acked = time.Time{}
	r.snap.Standby = true
	expect("a former leader", "")
}

// With track_counts off, the statistics never show an insert.
func TestZeroTimeIsFoundWithoutStatistics(t *testing.T) {
	idle := Progress{Leader: true, Since: time.Now()}
	var search ignoredSearch
	search.compare(probe.Newest{NextXID: 100}, idle, idle)
	search.compare(probe.Newest{NotPending: map[string]uint32{"a": 100}, NextXID: 101, ZeroTime: true}, idle, idle)

	if !search.newest.ZeroTime {
		t.Error("the zero time of the second check is not reported")
	}
}

func TestWhenTheWholeTableIsScanned(t *testing.T) {
	idle := Progress{Leader: true, Since: time.Now(), Received: 10, Settled: 10}
	var search ignoredSearch
	search.compare(probe.Newest{NextXID: 90}, Progress{Leader: true, Since: idle.Since}, Progress{Leader: true, Since: idle.Since})
	search.compare(probe.Newest{NextXID: 100, Inserts: 7, Committed: 7}, idle, idle) // the statistics lack three of the events

	for name, c := range map[string]struct {
		newest probe.Newest
		want   bool
	}{
		"no insert":                {probe.Newest{Inserts: 7, Committed: 7}, false},
		"the statistics catch up":  {probe.Newest{Inserts: 10, Committed: 10}, false},
		"rolled-back inserts":      {probe.Newest{Inserts: 20, Committed: 7}, false},
		"the last pages have them": {probe.Newest{Inserts: 20, Committed: 20, NotPending: map[string]uint32{"a": 100}}, false},
		"they are elsewhere":       {probe.Newest{Inserts: 20, Committed: 20}, true},
	} {
		if got := search.needsScan(c.newest, idle); got != c.want {
			t.Errorf("%s: needsScan is %v", name, got)
		}
	}
}
