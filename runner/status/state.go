package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"walrelay/postgres/settle"
)

// The values of Report.State besides the phases of a relay.
const (
	stateFailed      = "failed"
	stateNotReady    = "not ready"
	stateNoLeader    = "no leader"
	statePaused      = "paused"
	StateLagging     = "lagging"
	stateNeedsAction = "needs action"
	stateRecentError = "recent error"
	StateTopicPaused = "topic paused"
	stateElsewhere   = "leader elsewhere"
)

// problemStates are the states that come with a problem, most urgent first.
var problemStates = []string{stateFailed, stateNotReady, stateNoLeader, StateLagging, stateNeedsAction, stateRecentError, statePaused, StateTopicPaused}

const (
	lagLimit    = time.Minute     // a pipeline with an older pending row is lagging
	busyLimit   = 5 * time.Second // a younger backlog is ordinary traffic, which must not reorder the overview
	errorNotice = time.Minute     // how long an error is shown after the relay may have recovered
)

// Classify sets State and Problem. It judges the table and not only this process, because a standby is
// ready even if nothing publishes its table.
func (s *Report) Classify(now time.Time) {
	var problems []string

	// A report from PostgreSQL has no process and no phase, so it is never ready.
	unready := !s.Ready && (s.PID != 0 || s.Phase != "" || s.Counted == nil)
	if unready {
		problems = append(problems, s.Reason)
	}

	for _, t := range s.ToDo {
		problems = append(problems, t.Text+" → "+t.Command)
	}

	recentError := s.Last != nil && now.Sub(s.Last.At) < errorNotice
	if recentError && !unready {
		problems = append(problems, s.Last.Describe("Error at "+s.Last.At.UTC().Format(time.RFC3339)))
	}

	elsewhere := s.HasLeader != nil && *s.HasLeader && (s.Phase == "standby" || s.Phase == "")
	switch {
	case s.Phase == "failed":
		s.State = stateFailed
	case unready:
		s.State = stateNotReady
	case s.Paused != nil || s.Phase == "paused":
		s.State = statePaused
		problems = orElse(problems, "Nothing is published until the pipeline is resumed")
	case s.HasLeader != nil && !*s.HasLeader:
		s.State = stateNoLeader
		problems = orElse(problems, "No relay is active: nothing is published")
	case s.measuredLag(now) > lagLimit:
		s.State = StateLagging
		text := "The oldest row has been pending for " + DurationText(s.Lag())
		if elsewhere {
			text += "; another relay is the leader"
		}
		problems = slices.Insert(problems, 0, text)
	case s.SlotLag() > lagLimit:
		s.State = StateLagging
		problems = orElse(problems, "The slot has been lagging for "+DurationText(s.SlotLag()))
	case len(s.ToDo) > len(s.PausedTopics): // each paused topic has one entry
		s.State = stateNeedsAction
	case recentError:
		s.State = stateRecentError
	case len(s.PausedTopics) > 0:
		s.State = StateTopicPaused
	case elsewhere:
		s.State = stateElsewhere
	default:
		s.State = cmp.Or(s.Phase, "unknown")
	}

	s.Problem = oneLine.Replace(strings.Join(problems, "; "))
}

// oneLine preserves other spaces, which may be part of a name in a command.
var oneLine = strings.NewReplacer(":\n  ", ": ", "\n  ", "; ", "\n", " ")

func orElse(problems []string, text string) []string {
	if len(problems) == 0 {
		return []string{text}
	}
	return problems
}

// Lag returns the age of the oldest pending row, or 0 if none is known.
func (s *Report) Lag() time.Duration {
	if s.Oldest == nil || s.Pending != nil && *s.Pending == 0 {
		return 0
	}
	return time.Duration(*s.Oldest * float64(time.Second))
}

// SlotLag returns the lag of the slot in time, or 0 if none is known.
func (s *Report) SlotLag() time.Duration {
	if s.Slot == nil || s.LagSeconds == nil {
		return 0
	}
	return time.Duration(*s.LagSeconds * float64(time.Second))
}

// deadLetters returns the number of dead letters that need an operator, unlike those of a paused topic.
func (s *Report) deadLetters() (rows int64) {
	for _, group := range s.DeadLetters {
		if group.Reason != string(settle.Paused) {
			rows += group.Rows
		}
	}
	return rows
}

// measuredLag returns the lag at the time of the count. A relay adds the time since then, although
// another relay may have published the row.
func (s *Report) measuredLag(now time.Time) time.Duration {
	if s.Counted == nil {
		return s.Lag()
	}
	return s.Lag() - max(0, now.Sub(*s.Counted))
}

// rank orders classified reports: problems by urgency, then busy pipelines, then the rest.
func (s *Report) rank(now time.Time) int {
	if s.measuredLag(now) > busyLimit {
		return min(stateRank(s.State), len(problemStates))
	}
	return stateRank(s.State)
}

func stateRank(state string) int {
	if i := slices.Index(problemStates, state); i >= 0 {
		return i
	}
	return len(problemStates) + 1
}

// DurationText rounds d more coarsely the longer it is.
func DurationText(d time.Duration) string {
	switch {
	case d < 0:
		return "0s"
	case d < time.Hour:
		return d.Round(time.Second).String()
	case d < 48*time.Hour:
		return strings.TrimSuffix(d.Round(time.Minute).String(), "0s")
	}
	return fmt.Sprintf("%d days", int(d.Hours()/24))
}
