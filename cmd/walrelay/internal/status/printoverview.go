package status

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/runner/status"
)

const (
	maxNameWidth   = 40 // a longer name shifts its own line only
	minDetailWidth = 30
	maxPolledNames = 5

	// staleCount is the age from which a line states it. A standby checks a pooled table rarely.
	staleCount = 10 * time.Second
)

// printOverview prints the result of status.NewOverview with one line for each pipeline. It shortens the last
// column to fit width, unless that is 0.
func printOverview(w io.Writer, s status.Report, note string, width int, now time.Time) {
	if note != "" {
		printer.Paragraph(w, "", note)
	}

	var states []string
	for _, c := range s.Summary.States {
		states = append(states, numbers.Sprint(c.Count)+" "+c.State)
	}

	printer.Paragraph(w, "", strings.TrimSuffix(countGrouped(int64(s.Summary.Total), "pipeline")+": "+strings.Join(states, ", "), ": "))
	resume := "walrelay resume" // it acts on all tables of OUTBOX_TABLES, but on one of RELAY_PIPELINES
	if len(s.Summary.Names) > 0 {
		resume += " --pipeline NAME"
	}

	for _, topic := range slices.Sorted(maps.Keys(s.Summary.Paused)) {
		printer.Paragraph(w, "", fmt.Sprintf("Topic %s is paused in %s: %s --topic %s",
			topic, countGrouped(int64(s.Summary.Paused[topic]), "pipeline"), resume, printer.ShellWord(topic)))
	}

	for _, cause := range s.Summary.Shared {
		out := printer.FieldWriter{W: w}
		which := countGrouped(int64(cause.Count), "pipeline")
		if cause.Example != "" {
			which += ", such as " + cause.Example
		}

		out.Line("problem", "In %s: %s", which, cause.Text)
		if cause.Command != "" {
			out.Advice(cause.Command)
		}
	}

	fmt.Fprintln(w)
	switch omitted := s.Summary.Matching - len(s.Pipelines); {
	case s.Summary.Total == 0:
		fmt.Fprintln(w, "No table matches OUTBOX_TABLES yet.")
	case s.Summary.Matching == 0:
		fmt.Fprintln(w, "No pipeline matches the filter.")
	case omitted > 0:
		printPipelines(w, s.Pipelines, width, now)
		fmt.Fprintf(w, "… and %s more: add --filter TEXT or --all\n", numbers.Sprint(omitted))
	default:
		printPipelines(w, s.Pipelines, width, now)
	}

	fmt.Fprintln(w)
	printPolled(w, s)

	details := "--pipeline NAME"
	if len(s.Pipelines) > 0 && !slices.ContainsFunc(s.Pipelines, func(p status.Report) bool { return p.Shard == "" }) {
		details = "--json"
	}
	fmt.Fprintln(w, "For details: walrelay status", details)
}

func printPipelines(w io.Writer, all []status.Report, width int, now time.Time) {
	lines := [][4]string{{"PIPELINE", "STATE", "BACKLOG", "PROBLEM OR TABLE"}}
	for _, s := range all {
		backlog := "unknown"
		if s.Pending != nil {
			backlog = countGrouped(*s.Pending, "row")
		}

		detail := cmp.Or(s.OwnProblem(), s.Database+" "+s.Table)
		if s.State == status.StateTopicPaused { // the summary has the topic
			detail = s.Database + " " + s.Table
		}
		if (s.Phase == "standby" || s.Outdated) && s.Counted != nil && now.Sub(*s.Counted) >= staleCount {
			detail += " (checked " + status.DurationText(now.Sub(*s.Counted)) + " ago)"
		}
		lines = append(lines, [4]string{printer.Escape(s.Name()), printer.Escape(s.State), backlog, printer.Escape(detail)})
	}

	var widths [3]int
	for _, line := range lines {
		for i := range widths {
			widths[i] = max(widths[i], min(utf8.RuneCountInString(line[i]), maxNameWidth))
		}
	}

	for _, line := range lines {
		start := fmt.Sprintf("%-*s  %-*s  %-*s  ", widths[0], line[0], widths[1], line[1], widths[2], line[2])
		detail := line[3]
		if width > 0 {
			detail = printer.Clip(detail, max(minDetailWidth, width-utf8.RuneCountInString(start)))
		}
		fmt.Fprintln(w, start+detail)
	}
}

// printPolled explains why pipelines poll, and names a few of the listed ones.
func printPolled(w io.Writer, s status.Report) {
	for _, reason := range slices.Sorted(maps.Keys(s.Summary.Polled)) {
		var names []string
		for _, p := range s.Pipelines {
			if p.PollingReason() == reason {
				names = append(names, p.Name())
			}
		}

		slices.Sort(names)
		names = names[:min(len(names), maxPolledNames)]
		which := strings.Join(names, ", ")
		others := s.Summary.Polled[reason] - len(names)
		if len(names) == 0 {
			which = countGrouped(int64(others), "pipeline")
		} else if others > 0 {
			which += " and " + numbers.Sprint(others) + " more"
		}
		printer.Paragraph(w, "", "Polled because "+reason+": "+which)
	}

	if len(s.Summary.Polled) > 0 {
		printer.Paragraph(w, "", "Polling misses rows that the application deletes before they are published. If it does, set RELAY_MODE=wal.")
	}
}
