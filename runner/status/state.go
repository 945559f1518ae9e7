package status

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"walrelay/postgres/settle"
	"walrelay/relay/monitor"
)

// The values of Report.State besides the phases of a relay.
const (
	stateFailed      = "failed"
	stateNotReady    = "not ready"
	stateNoContact   = "no contact"
	stateNoLeader    = "no leader"
	statePaused      = "paused"
	StateLagging     = "lagging"
	stateOutdated    = "outdated"
	stateCatchingUp  = "catching up"
	stateNeedsAction = "needs action"
	stateRecentError = "recent error"
	StateTopicPaused = "topic paused"
	stateElsewhere   = "leader elsewhere"
)

// problemStates are the states that come with a problem, most urgent first.
var problemStates = []string{
	stateFailed, stateNotReady, stateNoContact, stateNoLeader, StateLagging, stateOutdated, stateCatchingUp, stateNeedsAction, stateRecentError,
	statePaused, StateTopicPaused,
}

const (
	lagLimit    = time.Minute     // a pipeline with an older pending row is lagging
	busyLimit   = 5 * time.Second // a younger backlog is ordinary traffic, which must not reorder the overview
	errorNotice = time.Minute     // how long an error is shown after the relay may have recovered
)

// Classify sets State and Problem. It judges the table and not only this process, because a standby is
// ready even if nothing publishes its table.
func (r *Report) Classify(now time.Time) {
	problems := describe(r.causes())
	unready := r.unready()
	recentError := r.Last != nil && now.Sub(r.Last.At) < errorNotice
	if recentError && !unready {
		problems = append(problems, r.Last.Describe("Error at "+r.Last.At.UTC().Format(time.RFC3339)))
	}

	elsewhere := r.HasLeader != nil && *r.HasLeader && (r.Phase == "standby" || r.Phase == "")
	switch {
	case r.Phase == "failed":
		r.State = stateFailed
	case unready:
		r.State = stateNotReady
	case r.Silent:
		r.State = stateNoContact
	case r.paused():
		r.State = statePaused
		problems = orElse(problems, "Nothing is published until the pipeline is resumed")
	case r.HasLeader != nil && !*r.HasLeader:
		r.State = stateNoLeader
		problems = orElse(problems, "No relay is active: nothing is published")
	case r.CatchingUp:
		r.State = stateCatchingUp
		problems = slices.Insert(problems, 0, "The relay is catching up on a backlog")
	case r.measuredLag(now) > lagLimit:
		r.State = StateLagging
		text := "The oldest row has been pending for " + DurationText(r.Lag())
		if elsewhere {
			text += "; another relay is the leader"
		}
		problems = slices.Insert(problems, 0, text)
	case r.SlotLag() > lagLimit:
		r.State = StateLagging
		problems = orElse(problems, "The slot has been lagging for "+DurationText(r.SlotLag()))
	case r.Outdated && r.Counted != nil:
		r.State = stateOutdated
		problems = slices.Insert(problems, 0, "The backlog was last checked "+DurationText(now.Sub(*r.Counted))+" ago")
	case len(r.ToDo) > len(r.PausedTopics): // each paused topic has one entry
		r.State = stateNeedsAction
	case recentError:
		r.State = stateRecentError
	case len(r.PausedTopics) > 0:
		r.State = StateTopicPaused
	case elsewhere:
		r.State = stateElsewhere
	default:
		r.State = cmp.Or(r.Phase, "unknown")
	}

	r.Problem = oneLine.Replace(strings.Join(problems, "; "))
}

// unready is false for a report from PostgreSQL, which has no process and no phase, and so is never ready.
func (r *Report) unready() bool { return !r.Ready && (r.PID != 0 || r.Phase != "" || r.Counted == nil) }

func (r *Report) paused() bool { return r.Paused != nil || r.Phase == "paused" }

// causes returns the reason why the relay is not ready, which has no command, and its actions.
func (r *Report) causes() (all []monitor.ToDo) {
	if r.unready() {
		all = append(all, monitor.ToDo{Text: r.Reason})
	}
	return append(all, r.ToDo...)
}

func describe(causes []monitor.ToDo) (texts []string) {
	for _, c := range causes {
		texts = append(texts, strings.TrimSuffix(c.Text+" → "+c.Command, " → "))
	}
	return texts
}

// Lagging reports whether events or the slot lag by more than a minute.
func (r *Report) Lagging(now time.Time) bool { return max(r.measuredLag(now), r.SlotLag()) > lagLimit }

// oneLine preserves other spaces, which may be part of a name in a command.
var oneLine = strings.NewReplacer(":\n  ", ": ", "\n  ", "; ", "\n", " ")

func orElse(problems []string, text string) []string {
	if len(problems) == 0 {
		return []string{text}
	}
	return problems
}

// Lag returns the age of the oldest pending row, or 0 if none is known.
func (r *Report) Lag() time.Duration {
	if r.Oldest == nil || r.Pending != nil && *r.Pending == 0 {
		return 0
	}
	return time.Duration(*r.Oldest * float64(time.Second))
}

// SlotLag returns the lag of the slot in time, or 0 if none is known.
func (r *Report) SlotLag() time.Duration {
	if r.Slot == nil || r.LagSeconds == nil {
		return 0
	}
	return time.Duration(*r.LagSeconds * float64(time.Second))
}

// deadLetters returns the number of dead letters that need an operator, unlike those of a paused topic.
func (r *Report) deadLetters() (rows int64) {
	for _, group := range r.DeadLetters {
		if group.Reason != string(settle.Paused) {
			rows += group.Rows
		}
	}
	return rows
}

// measuredLag returns the lag at the time of the count. A relay adds the time since then, although
// another relay may have published the row.
func (r *Report) measuredLag(now time.Time) time.Duration {
	if r.Counted == nil {
		return r.Lag()
	}
	return r.Lag() - max(0, now.Sub(*r.Counted))
}

// rank orders classified reports: problems by urgency, then busy pipelines, then the rest.
func (r *Report) rank(now time.Time) int {
	if r.measuredLag(now) > busyLimit {
		return min(stateRank(r.State), len(problemStates))
	}
	return stateRank(r.State)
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
