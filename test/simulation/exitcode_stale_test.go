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
			{At: s, Do: Write{Seed: 1, Rows: 50, Keys: 3}},
			{At: 5 * s, Do: IsolateLeader{Broker: -1, For: 5 * s}},
			{At: 6 * s, Do: Write{Seed: 2, Rows: 50, Keys: 3}},
			{At: 8 * s, Do: inFlight{}},
			{At: 8 * s, Do: Unplug{Relay: 0, For: 5 * s}},
			{At: 60 * s, Do: Term{Relay: 0, Timeout: time.Minute, Down: s}},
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
			{At: 5 * s, Do: Pause{Topic: "app.order.created", For: 10 * s}},
			{At: 10 * s, Do: Write{Seed: 1, Rows: 3, Keys: 1, Only: 1}},
			{At: 14 * s, Do: termAfterRelease{}},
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
	r := mustExit(t, Plan{Setup: setup, Settings: Settings{"RELAY_SHUTDOWN_TIMEOUT": "0s"}, Steps: []Step{{At: s, Do: termAfterHandover{}}}}, false)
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
		Term{Relay: 0, Timeout: time.Minute, Down: time.Second}.do(w)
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
		Term{Relay: 0, Timeout: time.Minute, Down: time.Second}.do(w)
	})
}
