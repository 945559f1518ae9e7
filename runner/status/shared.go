package status

import (
	"regexp"
	"slices"
	"strings"

	"walrelay/relay/monitor"
	"walrelay/runner/supervisor"
)

// SharedCause is a problem that several pipelines have, with one command for all of them.
type SharedCause struct {
	monitor.ToDo        // Command is empty in a reason for not being ready
	Count        int    `json:"count"`
	Example      string `json:"example,omitempty"` // the pipeline whose times and counts Text has, if the others differ
}

// figures matches the times, durations and numbers of pending rows, in which the texts of one cause differ.
var figures = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:]{8}Z|\b(\d+[hm])*\d+s\b|\b\d+ (row is|rows are) pending`)

// shareCauses returns the causes that several reports have, and sets their field Shared.
func shareCauses(reports []Report) (shared []SharedCause) {
	type group struct {
		SharedCause
		reports []*Report
		texts   []string
	}

	var groups []*group
	byKey := map[monitor.ToDo]*group{}
	for i := range reports {
		r := &reports[i]
		for _, own := range r.causes() {
			if strings.Contains(own.Command, " resume --topic ") { // Summary.Paused has it
				continue
			}

			cause := monitor.ToDo{Text: forAllTenants(r.Pipeline, own.Text), Command: forAllTenants(r.Pipeline, own.Command)}
			key := monitor.ToDo{Text: figures.ReplaceAllString(cause.Text, "#"), Command: cause.Command}
			g := byKey[key]
			if g == nil {
				g = &group{SharedCause: SharedCause{ToDo: cause}}
				byKey[key] = g
				groups = append(groups, g)
			}
			if g.Text != cause.Text && g.Count > 0 {
				g.Example = g.reports[0].Name()
			}

			g.Count++
			g.reports = append(g.reports, r)
			g.texts = append(g.texts, own.Text)
		}
	}

	for _, g := range groups {
		if g.Count == 1 {
			continue
		}

		shared = append(shared, g.SharedCause)
		for i, r := range g.reports {
			r.Shared = append(r.Shared, g.texts[i])
		}
	}

	return shared
}

// forAllTenants rewrites the commands for one table of OUTBOX_TABLES that can also act on all of them.
func forAllTenants(pipeline, text string) string {
	if !strings.Contains(pipeline, ".") || !strings.Contains(text, "--pipeline") { // only a table's name has a dot
		return text
	}

	template, _, named := strings.Cut(pipeline, "/")
	if !named || strings.Contains(template, ".") {
		template = ""
	}

	for _, command := range []string{" resume", " doctor", " status", " dead-letter list"} {
		text = strings.ReplaceAll(text, supervisor.Program(pipeline)+command, supervisor.Program(template)+command)
	}
	return text
}

// OwnProblem returns Problem, without the causes that the summary of its overview has.
func (r *Report) OwnProblem() string {
	if r.Shared == nil {
		return r.Problem
	}

	own := slices.DeleteFunc(r.causes(), func(c monitor.ToDo) bool { return slices.Contains(r.Shared, c.Text) })
	return oneLine.Replace(strings.Join(describe(own), "; "))
}
