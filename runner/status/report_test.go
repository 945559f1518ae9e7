package status

import (
	"fmt"
	"testing"
	"time"

	"walrelay/relay"
	"walrelay/relay/monitor"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// report returns the report of an idle leader, after applying changes.
func report(name string, changes ...func(*Report)) Report {
	s := Report{Pipeline: name, Database: "shop", ProcessInfo: ProcessInfo{PID: 1}, Status: relay.Status{Ready: true, Phase: "polling"}}
	s.Table = name
	s.Counted = new(noon)
	s.HasLeader = new(true)
	s.Pending = new(int64(0))
	s.Oldest = new(0.0)
	for _, change := range changes {
		change(&s)
	}
	return s
}

func standby(s *Report) { s.Phase = "standby" }

func leaderless(s *Report) { s.HasLeader = new(false) }

func failed(s *Report) {
	s.Phase = "failed"
	s.Ready = false
	s.Reason = "2 problems:\n  first\n  second"
}

func backlog(seconds float64) func(*Report) {
	return func(s *Report) { s.Pending, s.Oldest = new(int64(48_000)), &seconds }
}

func toDo(text, command string) func(*Report) {
	return func(s *Report) { s.ToDo = append(s.ToDo, monitor.ToDo{Text: text, Command: command}) }
}

// tenantReports returns 5,000 polled tenants. The last three are busy, without a leader, and failed.
func tenantReports() (all []Report) {
	for i := range 5000 {
		all = append(all, report(fmt.Sprintf("t_%04d.outbox", i), func(s *Report) { s.Why, s.Poll = "no slot", &monitor.Poll{Because: "no slot"} }))
	}
	backlog(10)(&all[4997])
	leaderless(&all[4998])
	failed(&all[4999])
	return all
}

func TestClassify(t *testing.T) {
	for _, c := range []struct {
		s              Report
		state, problem string
	}{
		{report("idle"), "polling", ""},
		{report("failed", failed), "failed", "2 problems: first; second"},
		{report("unfit standby", standby, func(s *Report) { s.Ready, s.Reason = false, "no privilege" }), "not ready", "no privilege"},
		{report("another replica leads", standby, backlog(10)), "leader elsewhere", ""},
		{report("leader unknown", standby, func(s *Report) { s.Backlog = monitor.Backlog{} }), "standby", ""},
		{report("no replica leads", standby, leaderless, backlog(90)), "no leader", "No relay is active: nothing is published"},
		{report("the leader hangs", standby, backlog(90)), "lagging", "The oldest row has been pending for 1m30s; another relay is the leader"},
		{report("old count", standby, backlog(90), func(s *Report) { s.Counted = new(noon.Add(-89 * time.Second)) }), "leader elsewhere", ""},
		{report("backlog shrinks", backlog(90), func(s *Report) { s.CatchingUp = true }), "catching up", "The relay is catching up on a backlog"},
		{report("silent", toDo("Silent", "doctor"), func(s *Report) { s.Silent = true; s.Paused = new(noon) }), "no contact", "Silent → doctor"},
		{report("no new sample", func(s *Report) { s.Outdated = true; s.Counted = new(noon.Add(-20 * time.Second)) }),
			"outdated", "The backlog was last checked 20s ago"},
		{report("two actions", standby, toDo("A", "a"), toDo("B", "b")), "needs action", "A → a; B → b"},
		{report("paused", standby, toDo("Paused", "resume"), func(s *Report) { s.Paused = new(noon) }), "paused", "Paused → resume"},
		{report("retrying", errorAgo(time.Second)), "recent error", "Error at 2026-01-01T11:59:59Z: lock timeout"},
		{report("just recovered", errorAgo(time.Second), func(s *Report) { s.Last.Server, s.Last.Over = monitor.Kafka, true }),
			"recent error", "Error at 2026-01-01T11:59:59Z, from Kafka, now over: lock timeout"},
		{report("recovered", errorAgo(time.Hour)), "polling", ""},
		{report("from PostgreSQL", peeked), "leader elsewhere", ""},
		{report("from PostgreSQL, no relay", peeked, leaderless, toDo("None", "run")), "no leader", "None → run"},
		{report("PostgreSQL refuses", peeked, func(s *Report) { s.Backlog, s.Reason = monitor.Backlog{}, "denied" }), "not ready", "denied"},
	} {
		c.s.Classify(noon)
		if c.s.State != c.state || c.s.Problem != c.problem {
			t.Errorf("%s: got %q and %q, want %q and %q", c.s.Pipeline, c.s.State, c.s.Problem, c.state, c.problem)
		}
	}
}

func TestViewSelectsPipelines(t *testing.T) {
	for _, c := range []struct {
		view             View
		matching, listed int
		first            []string
	}{
		{View{}, 5000, 5000, []string{"t_0000", "t_0001"}},
		{View{Limit: 4}, 5000, 4, []string{"t_4999", "t_4998", "t_4997", "t_0000"}},
		{View{Filter: " T_499", Limit: 2}, 10, 2, []string{"t_4999", "t_4998"}},
		{View{Filter: "no leader"}, 1, 1, []string{"t_4998"}},
		{View{Filter: "second"}, 1, 1, []string{"t_4999"}},
		{View{Filter: "t_.*"}, 0, 0, nil},
	} {
		s := NewOverview(ProcessInfo{}, tenantReports(), c.view, noon)
		if s.Ready || s.Summary.Total != 5000 || s.Summary.Problems != 2 || s.Summary.Matching != c.matching || len(s.Pipelines) != c.listed {
			t.Fatalf("%+v: ready %v, %d listed, %+v", c.view, s.Ready, len(s.Pipelines), s.Summary)
		}
		for i, name := range c.first {
			if got := s.Pipelines[i].Pipeline; got != name+".outbox" {
				t.Errorf("%+v: pipeline %d is %s, want %s", c.view, i, got, name)
			}
		}
	}
}

// A command must recognize its relay even if the view omits its pipeline.
func TestRunsAnyIgnoresTheView(t *testing.T) {
	for _, view := range []View{{Limit: 1}, {Filter: "nothing"}} {
		s := NewOverview(ProcessInfo{}, []Report{report("a"), report("b/t.outbox")}, view, noon)
		if !s.RunsAny([]string{"b"}) || s.RunsAny([]string{"c"}) {
			t.Errorf("%+v: names %q", view, s.Summary.Names)
		}
	}
}

func peeked(s *Report) { s.PID, s.Phase, s.Ready, s.Reason = 0, "", false, "no relay answers" }

func errorAgo(d time.Duration) func(*Report) {
	return func(s *Report) { s.Last = &monitor.Failure{Text: "lock timeout", At: noon.Add(-d)} }
}
