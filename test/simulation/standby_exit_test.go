package simulation

import (
	"regexp"
	"testing"
	"time"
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
