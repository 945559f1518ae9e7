package status

import (
	"fmt"
	"testing"
)

func TestOneCauseIsShownOnce(t *testing.T) {
	paused := func(name, second string) Report {
		return report(name, toDo("Paused since 2026-01-01T11:00:"+second+"Z", "walrelay --pipeline "+name+" resume"))
	}
	unready := func(name, reason string) Report {
		return report(name, func(s *Report) { s.Ready = false; s.Reason = reason })
	}
	drop := func(name string) Report {
		return report(name, toDo("Unread", "walrelay --pipeline "+name+" slot drop"))
	}

	for name, c := range map[string]struct {
		reports     []Report
		shared, own string // own is that of the first report
	}{
		"tenants": {[]Report{paused("a.outbox", "00"), paused("b.outbox", "00")}, "[{{Paused since 2026-01-01T11:00:00Z walrelay resume} 2 }]", ""},
		"tenants of a pipeline": {[]Report{paused("eu/a.outbox", "00"), paused("eu/b.outbox", "01"), paused("us/a.outbox", "00")},
			"[{{Paused since 2026-01-01T11:00:00Z walrelay --pipeline eu resume} 2 eu/a.outbox}]", ""},
		"pipelines need a command each": {[]Report{paused("a", "00"), paused("b", "00")},
			"[]", "Paused since 2026-01-01T11:00:00Z → walrelay --pipeline a resume"},
		"command for one table": {[]Report{drop("a.outbox"), drop("b.outbox")}, "[]", "Unread → walrelay --pipeline a.outbox slot drop"},
		"one outage":            {[]Report{unready("a", "stopped for 59s"), unready("b", "stopped for 1m0s")}, "[{{stopped for 59s } 2 a}]", ""},
		"two servers":           {[]Report{unready("a", "db1 is down"), unready("b", "db2 is down")}, "[]", "db1 is down"},
		"a further cause":       {[]Report{report("a", toDo("A", "a"), toDo("B", "b")), report("b", toDo("A", "a"))}, "[{{A a} 2 }]", "B → b"},
	} {
		s := NewOverview(ProcessInfo{}, c.reports, View{}, noon)
		if shared, own := fmt.Sprint(s.Summary.Shared), s.Pipelines[0].OwnProblem(); shared != c.shared || own != c.own {
			t.Errorf("%s: got %s and %q, want %s and %q", name, shared, own, c.shared, c.own)
		}
	}
}

func TestFilterPausedOmitsPausedTopics(t *testing.T) {
	topic := report("a", toDo("Topic t is paused", "walrelay resume --topic t"), func(s *Report) { s.PausedTopics = []string{"t"} })
	whole := report("b", func(s *Report) { s.Paused = new(noon) })
	for filter, want := range map[string]string{"paused": "b", "topic paused": "a"} {
		s := NewOverview(ProcessInfo{}, []Report{topic, whole}, View{Filter: filter}, noon)
		if len(s.Pipelines) != 1 || s.Pipelines[0].Pipeline != want {
			t.Errorf("%q selects %d pipelines, want only %s", filter, len(s.Pipelines), want)
		}
	}
}
