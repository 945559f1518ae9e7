package upgrades

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
	"walrelay/test/staterow"
)

// The operator's settings files. A later assignment overrides an earlier one.
const (
	keepFile    = "RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal OUTBOX_COLUMN_PUBLISHED_AT=-"
	markFile    = "RELAY_AFTER_PUBLISH=mark RELAY_MODE=auto"
	deleteFile  = "RELAY_AFTER_PUBLISH=delete RELAY_MODE=auto"
	pollingFile = "RELAY_AFTER_PUBLISH=mark RELAY_MODE=polling" // leaves the state of a relay that was stopped in a fallback
)

// operatorAction is one thing that an operator can do while no relay runs.
type operatorAction struct {
	name  string
	needs *regexp.Regexp // matches the states in which it is possible; nil for all
	file  string         // if set, the action runs this release with those settings
	do    func(*site)
}

var (
	unpaused = regexp.MustCompile(`paused=f`)
	markable = regexp.MustCompile(`prepared=t.*paused=f`)
)

// A paused outbox is only run, because the other actions commute with the pause.
var operatorActions = []operatorAction{
	{name: "keep", file: keepFile},
	{name: "mark", file: markFile},
	{name: "delete", file: deleteFile, needs: unpaused},
	{name: "polling", file: pollingFile, needs: markable},
	{name: "previous keep", needs: unpaused, do: func(s *site) { s.runPrevious(keepFile) }},
	{name: "previous mark", needs: markable, do: func(s *site) { s.runPrevious(markFile) }},
	{name: "migrate mark", needs: regexp.MustCompile(`prepared=f.*paused=f`), do: func(s *site) { s.mustCommand(keepFile, "migrate", "mark") }},
	{name: "lose slot", needs: regexp.MustCompile(`slot=t.*paused=f`), do: (*site).loseSlot},
	{name: "slot drop", needs: regexp.MustCompile(`slot=t.*paused=f`), do: func(s *site) { s.mustCommand(keepFile, "slot", "drop", "--yes") }},
	{name: "slot recover", needs: unpaused, do: func(s *site) { s.runPrinted(keepFile, "slot recover") }},
	{name: "restore", needs: unpaused, do: (*site).restoreInPlace},
	{name: "pause", needs: unpaused, do: func(s *site) { s.mustCommand(keepFile, "pause", "--wait", "0s") }},
}

// TestOperatorActions searches breadth-first through what an operator can do, and visits each stored state once. In every
// state and with every settings file, doctor must predict what the relay does, the printed advice must lead to a relay that
// publishes, and Kafka must then have each event.
func TestOperatorActions(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	e := newExplorer(t)
	level := e.roots(t)
	for depth := 0; len(level) > 0; depth++ {
		level = e.expand(t, depth, level)
	}
	t.Logf("%d states, %d actions", len(e.seen), e.actions.Load())
}

// runResult is what the operator learns from doctor and a relay.
type runResult struct {
	publishes bool
	advice    advice
}

// run runs doctor and then a relay, and fails the test if they disagree.
func (s *site) run(file string) (r runResult) {
	s.t.Helper()
	predicted, advice := s.doctor(file)
	b := fixture.Command(s.t, s.environ(file), "run")
	publishes := s.probe(file, b)
	fixture.Await(s.t, fmt.Sprint("the relay publishes, pauses, waits or exits; doctor advises: ", advice), func() bool {
		r.publishes = publishes()
		return r.publishes || !b.Running() || strings.Contains(b.Log(), `"msg":"paused`) || strings.Contains(b.Log(), "this relay waits as a standby")
	})
	if b.Running() {
		b.Stop(s.t)
	}
	s.awaitDisconnect()
	if r.publishes != predicted {
		s.t.Fatalf("with %s, doctor predicts %v, but whether the relay publishes is %v; doctor advises: %v", file, predicted, r.publishes, advice)
	}

	r.advice = advice
	if r.publishes && strings.Contains(b.Log(), "slot recover") { // it has found a gap, and continues
		_, r.advice = s.doctor(file)
	}
	return r
}

// probe returns a condition that writes an event once the relay is at rest, and holds once Kafka has that event.
func (s *site) probe(file string, b *fixture.Binary) func() bool {
	written := false
	return func() bool {
		if !written && s.atRest(file, b.Log()) {
			s.write()
			written = true
		}
		return written && s.hasEvent(s.written) && s.atRest(file, b.Log())
	}
}

// atRest reports whether the relay has completed the changes that it makes by itself.
func (s *site) atRest(file, log string) bool {
	return valueOf(file, "RELAY_MODE") == "polling" ||
		strings.Contains(log, `"msg":"streaming"`) && s.db.Text(s.t, restingSQL) == valueOf(file, "RELAY_AFTER_PUBLISH")
}

const restingSQL = `SELECT (SELECT snapshot::json->>'after_publish' FROM walrelay_state WHERE shard = ` + staterow.Settings + `)
  || (SELECT CASE phase WHEN 'streaming' THEN '' END FROM walrelay_state WHERE shard = ` + staterow.Phase + `)`

func (s *site) doctor(file string) (publishes bool, a advice) {
	s.t.Helper()
	var gaps advice
	for _, f := range fixture.Doctor(s.t, s.environ(file)) {
		if f.Status == "fail" || f.Check == "paused" {
			a = append(a, f)
		} else if f.Check == "gap" {
			gaps = append(gaps, f)
		}
	}
	return len(a) == 0, append(a, gaps...)
}

// runPrevious runs the latest release until it has reached a result of any kind.
func (s *site) runPrevious(file string) {
	b := fixture.Program(s.t, fixture.Release(s.t, fixture.LatestRelease), s.environ(file), "run")
	publishes := s.probe(file, b)
	fixture.Await(s.t, "the previous release publishes, fails or exits", func() bool {
		return publishes() || !b.Running() || strings.Count(b.Log(), "session ended") > 1
	})
	if b.Running() {
		b.Terminate(s.t)
		b.Code(s.t)
	}
	s.awaitDisconnect()
}

// awaitDisconnect waits until the backends of a relay that has exited have released the slot and the advisory lock.
func (s *site) awaitDisconnect() {
	s.db.Eventually(fixture.Within(s.t, fixture.Limit), s.t, "0", "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'walrelay%'")
}
