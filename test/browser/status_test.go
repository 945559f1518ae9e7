package browser

import (
	"errors"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"walrelay/postgres"
	"walrelay/relay"
	"walrelay/relay/monitor"
	"walrelay/runner/status"
)

const (
	desktop = 1280
	phone   = 390
)

// now is the relay's time. It lags the browser's clock by five minutes.
var now = time.Now().Add(-5 * time.Minute)

var deadLetter = monitor.ToDo{Text: "1 row is dead-lettered because it cannot be published", Command: "walrelay dead-letter list"}

// streaming returns the report of a healthy relay, after applying changes.
func streaming(changes ...func(*status.Report)) status.Report {
	s := status.Report{
		Database:    "shop",
		ProcessInfo: status.ProcessInfo{Version: "test", PID: 1},
		Status:      relay.Status{Now: now, Mode: "wal", Phase: "streaming", Since: now.Add(-9 * time.Second), LastContact: now, Ready: true},
	}
	s.Table = "public.outbox"
	for _, change := range changes {
		change(&s)
	}

	s.Classify(now)
	return s
}

func toDo(all ...monitor.ToDo) func(*status.Report) {
	return func(s *status.Report) { s.ToDo = all }
}

func named(name string) func(*status.Report) {
	return func(s *status.Report) { s.Pipeline = name }
}

func overview(reports ...status.Report) status.Report {
	return status.NewOverview(reports[0].ProcessInfo, reports, status.View{Limit: 100}, now)
}

const selectCommand = `getSelection().selectAllChildren(document.querySelector("code"))`

func TestSelectionAndFocusSurviveARefresh(t *testing.T) {
	b := open(t, desktop, streaming(toDo(deadLetter)))
	b.eval(selectCommand)

	more := monitor.ToDo{Text: "2 rows are dead-lettered because they cannot be published", Command: deadLetter.Command}
	b.report.Store(new(streaming(toDo(monitor.ToDo{Text: "Paused", Command: "walrelay resume"}, more))))
	b.await("Paused", "2 rows")
	b.expect("getSelection()", deadLetter.Command)

	b.report.Store(new(overview(streaming(named("a"), toDo(deadLetter)), streaming(named("b")), streaming(named("c")))))
	b.await("3 pipelines")
	b.eval(`document.querySelector("#pipelines a").focus(), ` + selectCommand)

	unready := func(s *status.Report) { s.Ready = false; s.Reason = "no privilege" }
	b.report.Store(new(overview(streaming(named("a"), toDo(more)), streaming(named("b")), streaming(named("c"), unready))))
	b.await("no privilege")
	b.expect(`[...document.querySelectorAll("#pipelines a")].map(a => a.text)`, "c,a,b")
	b.expect("getSelection()", deadLetter.Command)
	b.expect("document.activeElement.textContent", "a")
}

var liveClaim = regexp.MustCompile(`streaming for|\bago\b|\bnow\b|\bready\b|no problems|undefined|NaN`)

// expectNoLiveClaim waits for the banner, and checks the rest of the page.
func (tb *tab) expectNoLiveClaim() {
	tb.t.Helper()
	shown := tb.await("The relay is not responding")
	banner := tb.eval(`document.getElementById("banner").innerText`)
	if claim := liveClaim.FindString(strings.Replace(shown, banner, "", 1)); claim != "" {
		tb.t.Errorf("the page says %q:\n%s", claim, shown)
	}

	tb.expect(`document.title.startsWith("unreachable")`, "true")
	tb.expect(`document.querySelector("[role=status]").innerText`, "unreachable")
}

func TestPageOfAStoppedRelayMakesNoLiveClaim(t *testing.T) {
	b := open(t, phone, streaming())
	b.await("streaming for 9 s", "last contact less than 1 s ago")

	b.gateway.Close()
	b.expectNoLiveClaim()
	b.await(b.eval(`new Date("` + now.Format(time.RFC3339) + `").toLocaleTimeString()`))
	b.expect(`getComputedStyle(document.getElementById("detail")).opacity < 1`, "true")
	b.expect(`(scrollTo(0, 400), [scrollY, document.getElementById("banner").getBoundingClientRect().top])`, "400,0")
}

func TestAnswerOfAGatewayIsNoStatus(t *testing.T) {
	b := open(t, desktop, overview(streaming(named("a")), streaming(named("b"))))
	for _, code := range []int{503, 200} {
		b.fault.Store(&answer{code, `{"message": "no healthy upstream"}`})
		b.expectNoLiveClaim()

		b.fault.Store(nil)
		if shown := b.await("no problems"); strings.Contains(shown, "not responding") {
			t.Errorf("the banner remains:\n%s", shown)
		}
	}
}

func TestIncidentIsDescribedExactly(t *testing.T) {
	noReplication, _ := errors.AsType[*postgres.ModeError](postgres.NoReplicationError("relay", nil))
	b := open(t, phone, streaming(func(s *status.Report) {
		s.Phase = "stopped"
		s.DownSince = new(now.Add(-35 * time.Second))
		s.Pending = new(int64(195))
		s.Oldest = new(34.0)
		s.History.Pending = []*float64{new(3.0)}
		s.ToDo = []monitor.ToDo{
			{Text: "The table is polled: " + noReplication.Reason, Command: noReplication.Remedy},
			{Text: "Kafka is <b>unreachable</b>", Command: "walrelay doctor  # tests each broker"},
			{Text: "The slot is lagging", Command: "read the leader's log"},
		}
	}))

	b.await("stopped for 35 s", "max 195", "run as a superuser:", "<b>unreachable</b>", "tests each broker", "read the leader's log")
	b.expectCode(`ALTER ROLE "relay" REPLICATION;`, "walrelay doctor")
	b.expect("document.documentElement.scrollWidth <= innerWidth", "true")

	b.report.Store(new(streaming(func(s *status.Report) {
		s.Last = &monitor.Failure{Text: "connection refused", At: now.Add(-20 * time.Second), Server: monitor.Kafka, Over: true}
	})))
	b.await("recent error", "(20 s ago), from Kafka, now over: connection refused")
}

func TestFiguresFromBeforeAnOutageAreDated(t *testing.T) {
	down := func(s *status.Report) {
		s.Ready = false
		s.Reason = "connection refused"
		s.Pending = new(int64(0))
		s.Counted = new(now.Add(-80 * time.Second))
	}
	open(t, desktop, overview(streaming(named("a"), down), streaming(named("b")))).await("checked 1 min 20 s ago")
}

func TestCountOfDeadLettersHasAUnit(t *testing.T) {
	b := open(t, phone, streaming(func(s *status.Report) {
		s.Counted = &now
		s.DeadLetters = []monitor.DeadLetterCount{{Reason: "poison", Code: "too_large", Rows: 1, Oldest: now.Add(-2 * time.Minute)}}
	}))
	b.await("1 row\t2 min")
	b.expect("document.documentElement.scrollWidth <= innerWidth", "true")
}

func TestSilentOutageIsNotGreen(t *testing.T) {
	b := open(t, desktop, streaming(toDo(monitor.ToDo{Text: "PostgreSQL has not responded for 12s", Command: "walrelay doctor"}), func(s *status.Report) {
		s.Phase = "standby"
		s.Silent = true
		s.Outdated = true
		s.LastContact = now.Add(-12 * time.Second)
		s.Counted = new(now.Add(-14 * time.Second))
		s.Pending = new(int64(0))
	}))
	b.await("no contact", "Last known state: standby", "checked 14 s ago", "last contact 12 s ago")
	b.expect(`document.getElementById("state").className`, "bad")
}

func TestTenantsShareOneCommand(t *testing.T) {
	since := now.UTC().Format(time.RFC3339)
	paused := func(name string) status.Report {
		return streaming(named(name), toDo(monitor.ToDo{Text: "Paused since " + since, Command: "walrelay --pipeline " + name + " resume"}))
	}

	b := open(t, desktop, overview(paused("a.outbox"), paused("b.outbox")))
	if shown := b.await("In 2 pipelines: Paused since " + b.eval(`new Date("`+since+`").toLocaleTimeString()`)); strings.Count(shown, "Paused") != 1 {
		t.Errorf("the cause is repeated:\n%s", shown)
	}
	b.expectCode("walrelay resume")
}

func TestPageOfATenant(t *testing.T) {
	wait := monitor.ToDo{Text: "To end the wait, restore ROUTER_TOPIC; if the change is intended, run", Command: "walrelay accept"}
	b := open(t, desktop, streaming(named("a.outbox"), toDo(wait), func(s *status.Report) { s.Pooled = true; s.Rate = new(0.0) }))
	if err := chromedp.Do(b.ctx, chromedp.Navigate(b.gateway.URL+"?pipeline=a.outbox")); err != nil {
		t.Fatal(err)
	}

	shown := b.await("all pipelines", wait.Command)
	if remedy := strings.Index(shown, "restore ROUTER_TOPIC"); remedy < 0 || remedy > strings.Index(shown, wait.Command) || strings.Contains(shown, "max 0") {
		t.Errorf("want the fix before the command, and no graph without a history:\n%s", shown)
	}

	b.fault.Store(&answer{404, "no such pipeline\n"}) // the relay has restarted
	b.await("has not found it yet")
	b.expect("location.search", "?pipeline=a.outbox")
}
