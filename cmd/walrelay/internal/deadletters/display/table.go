package display

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
	"unicode/utf8"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

// Table prints a list in chunks. A later chunk can only widen the columns.
type Table struct {
	Header []string

	widths    []int // of all columns but the last
	lines     int
	lastError string
}

// Line is an entry of a Table. Its error is printed below it in full, unless it repeats the previous one.
type Line struct {
	Cells []string // already escaped
	Error string
}

// Print prints the next chunk.
func (t *Table) Print(w io.Writer, lines []Line) error {
	if t.widths == nil {
		t.widths = make([]int, len(t.Header)-1)
		t.widen(t.Header)
	}
	for _, l := range lines {
		t.widen(l.Cells)
	}

	isTerminal := printer.IsTerminal(w) // Fold would ask for each line
	var text strings.Builder
	for _, l := range lines {
		if t.lines == 0 {
			t.writeCells(&text, t.Header)
		}

		t.writeCells(&text, l.Cells)
		t.lines++
		if l.Error == "" || l.Error == t.lastError {
			continue
		}

		t.lastError = l.Error
		message := printer.Escape(strings.Join(strings.Fields(l.Error), " "))
		if isTerminal {
			message = printer.Fold(w, message, 2, 2)
		}
		text.WriteString("  " + message + "\n")
	}

	_, err := io.WriteString(w, text.String())
	return err
}

// PrintTotals ends the list. lines is the number that it would have without a limit.
func (t *Table) PrintTotals(w io.Writer, totals string, lines int, oldest, now time.Time) {
	fmt.Fprintf(w, "\n%s, the oldest since %s UTC (%s)\n", totals, oldest.UTC().Format(printer.MinuteLayout), printer.Ago(oldest, now))
	if t.lines < lines {
		fmt.Fprintf(w, "These are the first %d; --limit 0 lists all.\n", t.lines)
	}
}

func (t *Table) widen(cells []string) {
	for i := range t.widths {
		t.widths[i] = max(t.widths[i], utf8.RuneCountInString(cells[i]))
	}
}

func (t *Table) writeCells(text *strings.Builder, cells []string) {
	for i, width := range t.widths {
		text.WriteString(cells[i])
		text.WriteString(strings.Repeat(" ", width-utf8.RuneCountInString(cells[i])+2))
	}
	text.WriteString(cells[len(t.widths)] + "\n")
}

// Reason returns the word for a reason in text output. The stored value remains in SQL, JSON and metrics.
func Reason(reason settle.DeadLetterReason) string {
	switch reason {
	case settle.Poison:
		return "error"
	case settle.Blocked:
		return "blocked"
	}
	return printer.Escape(string(reason))
}

// ParseReason takes a result of Reason, or a stored value.
func ParseReason(word string) (reason settle.DeadLetterReason, known bool) {
	for _, reason := range []settle.DeadLetterReason{settle.Poison, settle.Blocked, settle.Paused} {
		if word == Reason(reason) || word == string(reason) {
			return reason, true
		}
	}
	return "", false
}

func compareReasons(a, b settle.DeadLetterReason) int { return cmp.Compare(Reason(a), Reason(b)) }

// Groups prints what a request would cover, the largest group first. Groups of the same size and reason keep their order.
func Groups(w io.Writer, request string, groups []deadletter.Group) error {
	groups = slices.SortedStableFunc(slices.Values(groups), func(a, b deadletter.Group) int {
		return cmp.Or(cmp.Compare(b.Rows, a.Rows), compareReasons(a.Reason, b.Reason))
	})

	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "TO %s\tREASON\tTOPIC\n", strings.ToUpper(request))
	listed := min(len(groups), MaxResultLines)
	for _, g := range slices.Concat(groups[:listed], mergeByReason(groups[listed:])) {
		fmt.Fprintf(table, "%d\t%s\t%s\n", g.Rows, Reason(g.Reason), printer.Escape(printer.Dash(g.Topic)))
	}

	if err := table.Flush(); err != nil {
		return err
	}

	if listed < len(groups) {
		fmt.Fprintln(w, "Add --dry-run --json to list every topic.")
	}

	return nil
}

// mergeByReason returns one group for each reason, with the number of its topics in place of a name.
func mergeByReason(groups []deadletter.Group) (merged []deadletter.Group) {
	rows := make(map[settle.DeadLetterReason]int)
	topics := make(map[settle.DeadLetterReason]int)
	for _, g := range groups {
		rows[g.Reason] += g.Rows
		topics[g.Reason]++
	}

	for _, reason := range slices.SortedFunc(maps.Keys(rows), compareReasons) {
		merged = append(merged, deadletter.Group{Reason: reason, Topic: "(" + printer.Count(topics[reason], "more topic") + ")", Rows: rows[reason]})
	}
	return merged
}
