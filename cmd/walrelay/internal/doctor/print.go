package doctor

import (
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"walrelay/cmd/walrelay/internal/fleet"
	"walrelay/cmd/walrelay/internal/printer"
)

// findingsPrinter prints doctor's findings as they arrive.
type findingsPrinter struct {
	Out    io.Writer
	title  string
	counts map[Status]int

	grouped bool // a printed finding stands for several tables
	paused  bool
	stalled bool
}

// The columns at which the text of a finding and that of a step start.
const (
	findingIndent = 20
	stepIndent    = 12
)

var partTitles = map[Part]string{
	Settings: "Settings", PostgreSQL: "PostgreSQL", Kafka: "Kafka", Pipelines: "All pipelines",
	Production: "Before production (docs/guide/production.md)",
}

// Print writes a finding and the steps of its fix. Steps are not wrapped, so they can be pasted.
func (fs *findingsPrinter) Print(f Finding) {
	title := partTitles[f.Part]
	if f.Pipeline != "" {
		title = "Pipeline " + f.Pipeline + ": " + title
	}
	fs.print(title, f)
}

// PrintGrouped writes findings, with those that several tables share only once.
func (fs *findingsPrinter) PrintGrouped(findings []Finding) {
	for _, g := range groupFindings(findings) {
		if g.Pipelines == nil {
			fs.Print(g.Finding)
			continue
		}

		title := fmt.Sprintf("%d tables of OUTBOX_TABLES: %s", g.Of, partTitles[g.Part])
		if g.Template != "" {
			title = "Pipeline " + g.Template + ", " + title
		}

		tables := fleet.Names(g.Pipelines)
		if len(g.Pipelines) == g.Of {
			tables = "all tables"
		}

		fs.grouped = fs.grouped || len(g.Pipelines) > 1
		if isProblem := g.Status != OK && g.Status != Skip; isProblem || g.isNote() {
			fs.print(title, g.Finding)
			fmt.Fprintf(fs.Out, "      %-5s %s\n", "in", printer.Fold(fs.Out, printer.Escape(tables), stepIndent, stepIndent))
			continue
		}

		if n := len(g.Pipelines); n > 1 && n < g.Of {
			tables = printer.Count(n, "table")
		}

		g.Text += " [" + tables + "]"
		fs.print(title, g.Finding)
	}
}

func (fs *findingsPrinter) print(title string, f Finding) {
	fs.counts[f.Status]++
	fs.paused = fs.paused || f.Check == pausedCheck
	fs.stalled = fs.stalled || (f.Check == publishingCheck && f.Status == Warn)

	if title != fs.title {
		if fs.title != "" {
			fmt.Fprintln(fs.Out)
		}
		fmt.Fprintln(fs.Out, title)
		fs.title = title
	}

	head := fmt.Sprintf("%-4s  %-13s", f.Status, f.Check)
	fmt.Fprintln(fs.Out, head+" "+printer.Fold(fs.Out, f.Text, utf8.RuneCountInString(head)+1, findingIndent))
	for i, step := range f.Fix {
		fmt.Fprintf(fs.Out, "      %-5s %s\n", prompt(step.How, i), printer.Escape(step.Text))
	}
}

// prompt returns the prefix of step i, which shows how to apply it.
func prompt(how How, i int) string {
	switch {
	case how == SQL:
		return "psql>"
	case how == Shell:
		return "$"
	case how == Set:
		return "set"
	case i > 0:
		return "then"
	}
	return "do"
}

// Summary prints the line that sums up the checks.
func (fs *findingsPrinter) Summary() (err error) {
	failed := fs.counts[Fail]
	warned := fs.counts[Warn]
	fmt.Fprintln(fs.Out)

	if fs.grouped {
		const note = "Equal findings are shown once, with the names of the first table. For those of another, add --pipeline or --json."
		fmt.Fprintln(fs.Out, printer.Fold(fs.Out, note, 0, 0))
	}

	switch {
	case failed > 0:
		_, err = fmt.Fprintf(fs.Out, "%s. Start with the first failure, which may cause the others.\n", tally(failed, warned))
	case fs.stalled:
		_, err = fmt.Fprintf(fs.Out, "%s. Publishing is delayed or has stopped: see the check %q.\n", tally(failed, warned), publishingCheck)
	case fs.counts[Skip] > 0:
		_, err = fmt.Fprintf(fs.Out, "No failures, %s, %s skipped.\n", printer.Count(warned, "warning"), printer.Count(fs.counts[Skip], "check"))
	case fs.paused:
		_, err = fmt.Fprintf(fs.Out, "%s. walrelay run would start, and wait for walrelay resume.\n", tally(failed, warned))
	case warned > 0:
		_, err = fmt.Fprintf(fs.Out, "%s. walrelay run would publish events.\n", tally(failed, warned))
	default:
		_, err = fmt.Fprintln(fs.Out, "No problems found. Start the relay with: walrelay run")
	}

	return err
}

func tally(failed, warned int) string {
	var parts []string
	if failed > 0 {
		parts = append(parts, printer.Count(failed, "failure"))
	}
	if warned > 0 {
		parts = append(parts, printer.Count(warned, "warning"))
	}
	return strings.Join(parts, ", ")
}

// printJSON writes the JSON report.
func printJSON(w io.Writer, passed bool, all, checklist []Finding) error {
	return printer.IndentedJSON(w, struct {
		Passed    bool      `json:"well"`
		Findings  []Finding `json:"findings"`
		Checklist []Finding `json:"checklist"`
	}{passed, all, checklist})
}

// maxListed is the number of names that a finding lists before it counts the rest.
const maxListed = 4
