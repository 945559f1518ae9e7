package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"walrelay/relay"
	"walrelay/relay/monitor"
	"walrelay/runner/status"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// report returns the report of an idle leader, after applying changes.
func report(name string, changes ...func(*status.Report)) status.Report {
	s := status.Report{Pipeline: name, Database: "shop", ProcessInfo: status.ProcessInfo{PID: 1}, Status: relay.Status{Ready: true, Phase: "polling"}}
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

func standby(s *status.Report)    { s.Phase = "standby" }
func leaderless(s *status.Report) { s.HasLeader = new(false) }
func failed(s *status.Report) {
	s.Phase = "failed"
	s.Ready = false
	s.Reason = "2 problems:\n  first\n  second"
}

func backlog(seconds float64) func(*status.Report) {
	return func(s *status.Report) { s.Pending, s.Oldest = new(int64(48_000)), &seconds }
}

func toDo(text, command string) func(*status.Report) {
	return func(s *status.Report) { s.ToDo = append(s.ToDo, monitor.ToDo{Text: text, Command: command}) }
}

// tenantReports returns 5,000 polled tenants. The last three are busy, without a leader, and failed.
func tenantReports() (all []status.Report) {
	for i := range 5000 {
		all = append(all, report(fmt.Sprintf("t_%04d.outbox", i), func(s *status.Report) { s.Why, s.Poll = "no slot", &monitor.Poll{Because: "no slot"} }))
	}
	backlog(10)(&all[4997])
	leaderless(&all[4998])
	failed(&all[4999])
	return all
}

func TestOverviewOfAFleet(t *testing.T) {
	var b strings.Builder
	printOverview(&b, status.NewOverview(status.ProcessInfo{}, tenantReports(), status.View{Limit: 4}, noon), "", 0, noon)
	const want = `5,000 pipelines: 1 failed, 1 no leader, 4,998 polling

PIPELINE       STATE      BACKLOG      PROBLEM OR TABLE
t_4999.outbox  failed     0 rows       2 problems: first; second
t_4998.outbox  no leader  0 rows       No relay is active: nothing is published
t_4997.outbox  polling    48,000 rows  shop t_4997.outbox
t_0000.outbox  polling    0 rows       shop t_0000.outbox
… and 4,996 more: add --filter TEXT or --all

Polled because no slot: t_0000.outbox, t_4997.outbox, t_4998.outbox,
t_4999.outbox and 4,996 more
`
	if !strings.HasPrefix(b.String(), want) {
		t.Errorf("got\n%s\nwant\n%s", &b, want)
	}
}

func TestOverviewKeepsAPipelineOnOneLine(t *testing.T) {
	reports := []status.Report{report("a\n\x1b[2J.outbox", toDo(strings.Repeat("é", 200), "walrelay resume"))}
	for width, end := range map[int]string{0: "é → walrelay resume", 100: "é…"} {
		var b strings.Builder
		printOverview(&b, status.NewOverview(status.ProcessInfo{}, reports, status.View{}, noon), "", width, noon)
		lines := strings.Split(b.String(), "\n")
		i := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, `a\n\x1b[2J.outbox  needs action`) })
		if i < 0 || !strings.HasSuffix(lines[i], end) || width > 0 && utf8.RuneCountInString(lines[i]) != width {
			t.Errorf("width %d:\n%s", width, &b)
		}
	}
}

func TestOverviewDatesTheOldCountOfAStandby(t *testing.T) {
	var b strings.Builder
	printOverview(&b, status.NewOverview(status.ProcessInfo{}, []status.Report{report("a", standby)}, status.View{}, noon), "", 0, noon.Add(90*time.Second))
	if want := "leader elsewhere  0 rows   shop a (checked 1m30s ago)"; !strings.Contains(b.String(), want) {
		t.Errorf("the overview lacks %q:\n%s", want, &b)
	}
}

func TestPausedTopicDoesNotHideDeadLetters(t *testing.T) {
	paused := func(s *status.Report) {
		s.PausedTopics = []string{"orders"}
		s.DeadLetters = []monitor.DeadLetterCount{{Reason: "paused", Rows: 50_000}}
		toDo("Topic orders is paused", "walrelay resume --topic orders")(s)
	}

	deadLetters := func(rows int64) func(*status.Report) {
		return func(s *status.Report) {
			s.DeadLetters = append(s.DeadLetters, monitor.DeadLetterCount{Reason: "poison", Rows: rows})
			toDo(fmt.Sprint(rows, " rows are dead-lettered"), "walrelay dead-letter list")(s)
		}
	}

	var all []status.Report
	for i := range 24 {
		all = append(all, report(fmt.Sprintf("t.%02d", i), paused))
	}

	all = append(all, report("a.few", paused, deadLetters(1)), report("b.many", deadLetters(20_000)))
	var b strings.Builder
	printOverview(&b, status.NewOverview(status.ProcessInfo{}, all, status.View{Limit: 3}, noon), "", 76, noon)

	const want = `26 pipelines: 2 needs action, 24 topic paused
Topic orders is paused in 25 pipelines: walrelay resume --topic orders

PIPELINE  STATE         BACKLOG  PROBLEM OR TABLE
b.many    needs action  0 rows   20000 rows are dead-lettered → walrelay de…
a.few     needs action  0 rows   Topic orders is paused → walrelay resume -…
t.00      topic paused  0 rows   shop t.00
`
	if !strings.HasPrefix(b.String(), want) {
		t.Errorf("got\n%s\nwant\n%s", &b, want)
	}
}
