package inspect

import (
	"fmt"
	"io"
	"strings"
	"time"

	"walrelay/cmd/walrelay/internal/inspect/guess"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/plain"
	"walrelay/postgres"
)

const nextStepsText = `
NEXT STEPS (with these settings and KAFKA_BROKERS in the environment)
walrelay migrate up     # as the table's owner: publication and relay tables
walrelay migrate role   # prints the grants for the relay's role
walrelay doctor
walrelay run
`

// printCandidates prints the candidate tables.
func printCandidates(w io.Writer, all []Candidate) {
	if len(all) == 0 {
		fmt.Fprintln(w, "No table looks like an outbox. To inspect a specific table: walrelay inspect shop.events")
		return
	}

	var lines [][]string
	for _, c := range all {
		why := "looks like an outbox: " + c.Evidence
		switch {
		case c.Refused != "":
			why = "cannot be published: " + c.Refused
		case c.SetUp:
			why += "; walrelay is set up for it"
		}
		lines = append(lines, []string{c.Name, why})
	}

	printer.PrintColumns(w, lines, 36)
	fmt.Fprintln(w)

	for _, group := range sameColumns(all) {
		var names []string
		for _, c := range group {
			names = append(names, c.Name)
		}
		printer.Paragraph(w, "",
			fmt.Sprintf("%s have the same columns. Run one relay per table, or list them as pipelines in RELAY_PIPELINES.", strings.Join(names, ", ")))
	}

	if all[0].Refused == "" && len(likeliest(all)) != 1 {
		fmt.Fprintf(w, "For details: walrelay inspect %s\n", printer.ShellWord(all[0].Name))
	}
}

// printInspection prints the full text report. listed omits the title, if the list of candidates has shown it.
func printInspection(w io.Writer, r *Report, listed bool) {
	title := r.Name
	if r.Library != "" {
		title += " (" + r.Library + ")"
	}
	if !listed {
		fmt.Fprintf(w, "%s\n\n", printer.Escape(title))
	}

	lines := [][]string{{"COLUMN", "MAPPED TO", "EVIDENCE"}}
	for _, c := range r.Columns {
		lines = append(lines, []string{c.Column, printer.Dash(c.Roles), c.Evidence})
	}

	printer.PrintColumns(w, lines, 26, 20)
	printRows(w, r)
	printAdvice(w, r)
	printRecords(w, r)
	fmt.Fprint(w, "\nSETTINGS (--env omits the commented questions)\n")

	for _, s := range r.Settings {
		if s.Question == "" {
			fmt.Fprintf(w, "%s=%s\n", s.Name, printer.Escape(plain.Quote(s.Value)))
		}
	}

	printQuestions(w, r.Settings)
	fmt.Fprint(w, nextStepsText)
}

func printRows(w io.Writer, r *Report) {
	fmt.Fprintln(w)
	switch {
	case r.Hidden:
		fmt.Fprintln(w, "The rows are not counted, because row-level security can hide them from this role.")
		return
	case r.Uncounted != "":
		printer.Paragraph(w, "", "Counting the rows timed out after 10 seconds. To count them yourself: "+r.Uncounted)
		return
	case len(r.Rows) == 0:
		fmt.Fprintln(w, "The table is empty.")
		return
	}

	lines := [][]string{{"ROWS", "STATE", "OLDEST", "NEWEST", "TREATED AS"}}
	now := time.Now()
	labels := map[Disposition]string{Pending: "pending", Published: "published", Ignored: "ignored", Unknown: "unknown"}
	for _, g := range r.Rows {
		var state []string
		for _, s := range g.State {
			value := "NULL"
			if s.Value != nil {
				value = *s.Value
			}
			state = append(state, s.Column+"="+printer.Clip(value, 24))
		}

		line := []string{fmt.Sprint(g.Rows), printer.Dash(strings.Join(state, ", ")), "-", "-", labels[g.Disposition]}
		if g.Oldest != nil && g.Newest != nil {
			line[2] = printer.Ago(*g.Oldest, now)
			line[3] = printer.Ago(*g.Newest, now)
		}
		lines = append(lines, line)
	}

	printer.PrintColumns(w, lines, 9, 30, 12, 12)
}

// printAdvice prints problems and warnings. SQL statements stay on one line, ready to paste.
func printAdvice(w io.Writer, r *Report) {
	if len(r.Problems) > 0 {
		fmt.Fprint(w, "\nPROBLEMS\n")
	}

	for _, p := range r.Problems {
		printer.Paragraph(w, "- ", p.Text)
		if p.Fix != "" {
			printer.Paragraph(w, "  ", postgres.ShowSQL("%s", p.Fix))
			printer.Paragraph(w, "  ", "On a large table it "+p.Cost+".")
		}
	}

	if r.Index != "" {
		fmt.Fprint(w, "\nINDEX FOR POLLING\n")
		printer.Paragraph(w, "", postgres.ShowSQL("%s", r.Index))
	}

	if a := r.Ordering; a != nil {
		fmt.Fprint(w, "\nORDERING\n")
		printer.Paragraph(w, "- ", a.Warning+".")
		printer.Paragraph(w, "- ", "To fix that, "+a.Then+".")
	}

	if len(r.Warnings) > 0 {
		fmt.Fprint(w, "\nWARNINGS\n")
	}

	for _, note := range r.Warnings {
		printer.Paragraph(w, "- ", note)
	}
}

func printRecords(w io.Writer, r *Report) {
	if len(r.Records) > 0 {
		fmt.Fprint(w, "\nRECORD PREVIEW\n")
		if r.Assumed != "" {
			printer.Paragraph(w, "", "This assumes "+r.Assumed+". The rows cannot be routed until you choose a topic below.")
		}
	}

	for i, rec := range r.Records {
		if i > 0 {
			fmt.Fprintln(w)
		}
		if rec.Refused != "" {
			printer.Paragraph(w, "", "cannot be published: "+rec.Refused)
			continue
		}

		var headers []string
		for _, h := range rec.Headers {
			headers = append(headers, h.Key+"="+orNull(h.Value))
		}

		value := abbreviate(orNull(rec.Value))
		if rec.Large {
			value = "larger than 1 MiB, and not shown"
		}

		printer.PrintColumns(w, [][]string{
			{"topic", rec.Topic}, {"key", orNull(rec.Key)}, {"headers", printer.Dash(strings.Join(headers, ", "))}, {"value", value},
		}, 8)
	}
}

func orNull(s *string) string {
	if s == nil {
		return "NULL"
	}
	return *s
}

// abbreviate truncates a long value and appends its length.
func abbreviate(value string) string {
	const limit = 280
	if len(value) <= limit {
		return value
	}
	return printer.Clip(value, limit) + fmt.Sprintf(" (%d bytes)", len(value))
}

// printQuestions prints the undecided settings as comments, so pasting them has no effect.
func printQuestions(w io.Writer, settings []guess.Setting) {
	for _, s := range settings {
		if s.Question == "" {
			continue
		}
		printer.Paragraph(w, "# ", s.Question)
		for _, value := range append([]string{s.Value}, s.Alternatives...) {
			fmt.Fprintf(w, "#%s=%s\n", s.Name, printer.Escape(plain.Quote(value)))
		}
	}
}
