package status

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"walrelay/relay"
	"walrelay/relay/monitor"
)

// View selects the pipelines that an overview lists. The zero value lists all, in their original
// order. Any other lists problems first.
type View struct {
	Filter string // text in the name, database, table, state or problem, in any case
	Limit  int    // 0 for no limit
}

// Summary describes all pipelines of an overview, including those that its view omits.
type Summary struct {
	Total    int            `json:"total"`
	Matching int            `json:"matching"` // pipelines that match the filter, before the limit
	Problems int            `json:"problems"`
	States   []StateCount   `json:"states"`                  // most urgent first
	Polled   map[string]int `json:"polled,omitempty"`        // pipelines that cannot stream, by reason
	Paused   map[string]int `json:"paused_topics,omitempty"` // pipelines in which a topic is paused, by topic
	Names    []string       `json:"names,omitempty"`         // the names in RELAY_PIPELINES
	Shared   []SharedCause  `json:"shared,omitempty"`
}

// StateCount is the number of pipelines in one state.
type StateCount struct {
	State   string `json:"state"`
	Count   int    `json:"count"`
	Problem bool   `json:"problem"`
}

// NewOverview combines the reports of several relays, without their history and settings. It modifies reports.
func NewOverview(info ProcessInfo, reports []Report, v View, now time.Time) Report {
	summary := &Summary{States: []StateCount{}, Polled: map[string]int{}, Paused: map[string]int{}}
	all := Report{Status: relay.Status{Now: now, Ready: true}, ProcessInfo: info, Summary: summary}
	filter := strings.ToLower(strings.TrimSpace(v.Filter))
	var listed []*Report
	for i := range reports {
		s := &reports[i]
		s.History = monitor.History{}
		s.Settings = nil

		if s.State == "" {
			s.Classify(now)
		}

		all.Ready = all.Ready && s.Ready
		summary.add(s)
		if filter == "" || s.matches(filter) {
			listed = append(listed, s)
		}
	}

	summary.Shared = shareCauses(reports)
	summary.Matching = len(listed)
	slices.SortFunc(summary.States, func(a, b StateCount) int {
		return cmp.Or(cmp.Compare(stateRank(a.State), stateRank(b.State)), cmp.Compare(a.State, b.State))
	})

	if v != (View{}) {
		slices.SortStableFunc(listed, func(a, b *Report) int {
			return cmp.Or(cmp.Compare(a.rank(now), b.rank(now)), cmp.Compare(b.deadLetters(), a.deadLetters()))
		})
	}

	if v.Limit > 0 {
		listed = listed[:min(len(listed), v.Limit)]
	}

	all.Pipelines = make([]Report, len(listed))
	for i, s := range listed {
		all.Pipelines[i] = *s
	}

	return all
}

func (sum *Summary) add(s *Report) {
	sum.Total++
	i := slices.IndexFunc(sum.States, func(c StateCount) bool { return c.State == s.State })
	if i < 0 {
		i = len(sum.States)
		sum.States = append(sum.States, StateCount{State: s.State, Problem: slices.Contains(problemStates, s.State)})
	}

	sum.States[i].Count++
	if sum.States[i].Problem {
		sum.Problems++
	}

	if reason := s.PollingReason(); reason != "" {
		sum.Polled[reason]++
	}

	for _, topic := range s.PausedTopics {
		sum.Paused[topic]++
	}

	name, _, _ := strings.Cut(s.Pipeline, "/")
	if name != "" && name != "OUTBOX_TABLES" && !strings.Contains(name, ".") && !slices.Contains(sum.Names, name) {
		sum.Names = append(sum.Names, name)
	}
}

// PollingReason returns why the pipeline polls although it is allowed to stream, or "".
func (r *Report) PollingReason() string {
	if r.Poll == nil || r.Poll.Because == "" {
		return ""
	}
	return r.Why
}

// matches takes a filter in lower case.
func (r *Report) matches(filter string) bool {
	texts := []string{r.Name(), r.Database, r.Table}
	if filter != statePaused || r.paused() { // a paused topic is another state
		texts = append(texts, r.State, r.Problem)
	}

	return slices.ContainsFunc(texts, func(text string) bool {
		return strings.Contains(strings.ToLower(text), filter)
	})
}
