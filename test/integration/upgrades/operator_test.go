package upgrades

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"walrelay/test/harness"
	"walrelay/test/integration/fixture"
)

// The operator's settings files. Those that mark exist only once migrate mark has run.
const (
	keepFile    = "RELAY_AFTER_PUBLISH=keep RELAY_MODE=wal OUTBOX_COLUMN_PUBLISHED_AT=-"
	markFile    = "RELAY_AFTER_PUBLISH=mark RELAY_MODE=auto"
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
	prepared = regexp.MustCompile(`prepared=t`)
	markable = regexp.MustCompile(`prepared=t.*paused=f`)
)

// A paused outbox is only run, because the other actions commute with the pause.
var operatorActions = []operatorAction{
	{name: "keep", file: keepFile},
	{name: "mark", file: markFile, needs: prepared},
	{name: "polling", file: pollingFile, needs: markable},
	{name: "previous keep", needs: unpaused, do: func(s *site) { s.runPrevious(keepFile) }},
	{name: "previous mark", needs: markable, do: func(s *site) { s.runPrevious(markFile) }},
	{name: "migrate mark", needs: regexp.MustCompile(`prepared=f.*paused=f`), do: func(s *site) { s.mustCommand(keepFile, "migrate", "mark") }},
	{name: "lose slot", needs: regexp.MustCompile(`slot=t.*paused=f`), do: (*site).loseSlot},
	{name: "slot drop", needs: regexp.MustCompile(`slot=t.*paused=f`), do: func(s *site) { s.mustCommand(keepFile, "slot", "drop", "--yes") }},
	{name: "slot recover", needs: unpaused, do: func(s *site) { s.recoverSlot(keepFile) }},
	{name: "restore", needs: unpaused, do: (*site).restoreInPlace},
	{name: "pause", needs: unpaused, do: func(s *site) { s.mustCommand(keepFile, "pause", "--wait", "0s") }},
}

// shortestSequences is the number of actions after which CI stops.
const shortestSequences = 3

// TestOperatorActions searches breadth-first through what an operator can do, and visits each stored state once. In every
// state and with every settings file, doctor must predict what the relay does, the printed advice must lead to a relay that
// publishes, and Kafka must then have each event.
func TestOperatorActions(t *testing.T) {
	harness.Only(t, harness.Long)
	t.Parallel()
	e := newExplorer(t)
	level := e.roots(t)
	for depth := 0; len(level) > 0 && (depth < shortestSequences || os.Getenv(harness.EnvShortest) == ""); depth++ {
		level = e.expand(t, depth, level)
	}
	t.Logf("%d states, %d actions", len(e.seen), e.actions.Load())
}

// followAdvice begins with the result of a run, and does what it and doctor say until events flow.
func (s *site) followAdvice(file string, r runResult) {
	s.t.Helper()
	var steps []string
	for !r.publishes || strings.Contains(r.advice, "slot recover") {
		if len(steps) == 6 {
			s.t.Fatalf("the advice does not lead out:\n%s", strings.Join(steps, "\n"))
		}
		steps = append(steps, r.advice)
		file = s.apply(file, r.advice)
		r = s.run(file)
	}
	s.expectEachOnce()
}

// apply carries out a piece of advice, and returns the settings file for the next run.
func (s *site) apply(file, advice string) string {
	s.t.Helper()
	says := func(phrases ...string) bool {
		return slices.ContainsFunc(phrases, func(phrase string) bool { return strings.Contains(advice, phrase) })
	}
	understood := true
	switch {
	case says("set RELAY_AFTER_PUBLISH=keep again"):
		file = keepFile
	case says("start with the previous settings (RELAY_AFTER_PUBLISH=mark"):
		file = markFile
	case says("set OUTBOX_COLUMN_PUBLISHED_AT to the column"):
		file += " OUTBOX_COLUMN_PUBLISHED_AT=published_at"
	case says("walrelay resume"):
		s.mustCommand(file, "resume", "--wait", "0s")
	case says("pg_drop_replication_slot", "walrelay slot drop"):
		s.mustCommand(file, "slot", "drop", "--yes")
	default:
		understood = false
	}
	if says("slot recover") {
		s.recoverSlot(file)
	} else if !understood {
		s.t.Fatalf("the relay does not publish, and this advice names no step: %s", advice)
	}
	return file
}

// recoverSlot runs slot recover, which may refuse if there is nothing to recover.
func (s *site) recoverSlot(file string) {
	if _, output := s.command(file, "slot", "recover", "--yes"); strings.Contains(output, "--undecided publish") {
		s.mustCommand(file, "slot", "recover", "--yes", "--undecided", "publish")
	}
}

// runResult is what the operator learns from doctor and a relay.
type runResult struct {
	publishes bool
	advice    string // doctor's fixes for failures, gaps and pauses
}

// run runs doctor and then a relay, and fails the test if they disagree.
func (s *site) run(file string) (r runResult) {
	s.t.Helper()
	predicted, advice := s.doctor(file)
	b := fixture.Command(s.t, s.environ(file), "run")
	publishes := s.probe(file, b)
	fixture.Await(s.t, "the relay publishes, pauses or exits; doctor advises: "+advice, func() bool {
		r.publishes = publishes()
		return r.publishes || !b.Running() || strings.Contains(b.Log(), `"msg":"paused`)
	})
	if b.Running() {
		b.Stop(s.t)
	}
	s.awaitDisconnect()
	if r.publishes != predicted {
		s.t.Fatalf("with %s, doctor predicts %v, but whether the relay publishes is %v; doctor advises: %s", file, predicted, r.publishes, advice)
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
	return file == pollingFile || strings.Contains(log, `"msg":"streaming"`) && s.db.Text(s.t, restingSQL) == strings.Fields(file)[0]
}

const restingSQL = `SELECT 'RELAY_AFTER_PUBLISH=' || (SELECT snapshot::json->>'after_publish' FROM walrelay_state WHERE shard = 65793)
  || (SELECT CASE phase WHEN 'streaming' THEN '' END FROM walrelay_state WHERE shard = 0)`

func (s *site) doctor(file string) (publishes bool, advice string) {
	s.t.Helper()
	publishes = true
	for _, f := range fixture.Doctor(s.t, s.environ(file)) {
		stops := f.Status == "fail" || f.Check == "paused"
		if stops || f.Check == "gap" {
			for _, step := range f.Fix {
				advice += step.Text + " "
			}
		}
		publishes = publishes && !stops
	}
	return publishes, advice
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
