package simulation

import (
	"regexp"
	"testing"
	"time"

	"walrelay/relay"
)

var formerLeader = regexp.MustCompile(`(?m)^\[1\] .* msg="standby: `)

// The events that a former leader has left unconfirmed are its successor's, so they do not fail its shutdown.
func TestStopOfAFormerLeaderIsClean(t *testing.T) { // seeds 88120391 and 88120503
	const s = time.Second
	eachHost(t, func(t *testing.T, setup Setup) {
		setup.Relays = 2
		r := mustExit(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "0s"}, Steps: []Step{
			{s, Write{Seed: 1, Rows: 50, Keys: 3}},
			{5 * s, IsolateLeader{-1, 5 * s}},
			{6 * s, Write{Seed: 2, Rows: 50, Keys: 3}},
			{8 * s, inFlight{}},
			{8 * s, Unplug{0, 5 * s}},
			{60 * s, Term{0, time.Minute, s}},
		}}, false)
		if !formerLeader.MatchString(r.Log) {
			t.Errorf("the first relay has not become a standby\n%s", r.Log)
		}
	})
}

// The session has yet to begin when the relay is stopped, but the dead letters that it has retried are settled.
func TestStopAfterRetriedDeadLettersIsClean(t *testing.T) { // seed 88120829
	const s = time.Second
	for _, mode := range []relay.Mode{relay.Polling, relay.WAL} {
		setup := withStateTable(mode)
		setup.DeadLetters = true
		setup.Slot = true
		setup.Delay = 30 * time.Millisecond
		mustExit(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "0s"}, Steps: []Step{
			{5 * s, Pause{"app.order.created", 10 * s}},
			{10 * s, Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
			{14 * s, termAfterRelease{}},
		}}, false)
	}
}

var copiedRows = regexp.MustCompile(`(?m)^\[1\] .* rows_copied=3 `)

// The handover has settled the rows that it has published, although the stream has not begun.
func TestStopAfterTheHandoverIsClean(t *testing.T) { // seed 10565553
	const s = time.Second
	setup := withStateTable(relay.Auto)
	setup.Early = true
	setup.Delay = 30 * time.Millisecond
	r := mustExit(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "0s"}, Steps: []Step{{s, termAfterHandover{}}}}, false)
	if !copiedRows.MatchString(r.Log) {
		t.Errorf("the first relay has not published the rows in its handover\n%s", r.Log)
	}
}

// termAfterHandover writes rows once the handover begins, and sends SIGTERM just after its end.
type termAfterHandover struct{}

func (termAfterHandover) String() string { return "rows for the handover, and then SIGTERM to relay 0" }

func (termAfterHandover) do(w *world) {
	until := func(phase string) {
		for end := time.Now().Add(time.Minute); w.storedPhase() != phase && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
	}
	w.later(0, func() {
		until("copying")
		Write{Seed: 1, Rows: 3, Keys: 1}.do(w)
		until("streaming")
		time.Sleep(3 * w.plan.Setup.Delay / 2) // the relay has the response, and awaits that of START_REPLICATION
		Term{0, time.Minute, time.Second}.do(w)
	})
}

// termAfterRelease sends SIGTERM five round trips after the last dead letter is published.
type termAfterRelease struct{}

func (termAfterRelease) String() string { return "SIGTERM to relay 0 once no dead letter waits" }

func (termAfterRelease) do(w *world) {
	if len(w.pg.DeadLetters()) == 0 {
		w.violate(Progress, "no dead letter waits")
	}
	w.later(0, func() {
		for end := time.Now().Add(time.Minute); len(w.pg.DeadLetters()) > 0 && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		time.Sleep(10 * w.plan.Setup.Delay)
		Term{0, time.Minute, time.Second}.do(w)
	})
}
