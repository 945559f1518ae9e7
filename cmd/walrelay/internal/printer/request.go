package printer

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"time"

	"walrelay/checkpoint"
	"walrelay/internal/store/deadletter"
)

// maxResultLines limits how many rows are listed individually.
const maxResultLines = 20

// RequestResult is the outcome of a retry or discard request.
type RequestResult struct {
	Program   string // the start of suggested commands
	Request   string
	Selected  []deadletter.Entry // selected by the flags
	Blocked   []deadletter.Entry // blocked by the selected rows
	Paused    map[string]time.Time
	Remaining []deadletter.Entry // rows of either list that are still dead-lettered
}

// Retryable reports whether a retry can affect any selected row. It cannot if all are blocked by
// other rows or by a paused topic.
func (a RequestResult) Retryable() bool {
	for _, l := range a.Selected {
		if _, paused := a.Paused[l.Topic]; l.Reason == checkpoint.Poison || l.BlockedBy == "" && !paused {
			return true
		}
	}
	return false
}

// success is the outcome of a row that has left the dead-letter table.
func (a RequestResult) success() string {
	if a.Request == deadletter.Discard {
		return "discarded"
	}
	return "published"
}

// outcome returns published, discarded, held (still dead-lettered) or asked (request pending). The
// last two come with a reason.
func (a RequestResult) outcome(l deadletter.Entry) (what, why string) {
	i, found := FindDeadLetter(a.Remaining, l.Sequence)
	if !found {
		return a.success(), ""
	}
	l = a.Remaining[i]
	_, paused := a.Paused[l.Topic]
	switch {
	case l.Request != "":
		return "asked", "the relay has not answered yet"
	case l.BlockedBy != "":
		return "held", "blocked by " + l.BlockedBy
	case l.Reason == checkpoint.Poison:
		return "held", "still cannot be published: " + l.Error
	case paused:
		return "held", "its topic is paused: " + a.Program + " resume --topic " + ShellWord(l.Topic)
	}
	return "asked", "next to be published"
}

// Print lists each row's outcome. Above maxResultLines it lists only rows that remain.
func (a RequestResult) Print(w io.Writer, asJSON bool) error {
	type line struct {
		deadletter.Entry
		Outcome string `json:"outcome"`
		Why     string `json:"why,omitempty"`
	}
	var lines []line
	resolved, listed := 0, 0
	for _, l := range a.Selected {
		what, why := a.outcome(l)
		lines = append(lines, line{l, what, why})
		if why == "" {
			resolved++
		}
	}
	if asJSON {
		return JSON(w, lines)
	}
	for _, l := range lines {
		if l.Why == "" && len(lines) > maxResultLines {
			continue
		}
		listed++
		if listed > maxResultLines {
			continue
		}
		text := fmt.Sprintf("%-9s  %s  key %s", l.Outcome, Escape(l.EventID), Clip(keyOf(l.Entry), 16))
		if l.Why != "" {
			text += "  " + Escape(l.Why)
		}
		fmt.Fprintln(w, text)
	}
	if listed > maxResultLines {
		fmt.Fprintf(w, "… and %d more: %s dead-letter list\n", listed-maxResultLines, a.Program)
	}
	switch unblocked := a.printUnblocked(w); {
	case unblocked > 0 && a.Request == deadletter.Retry:
		fmt.Fprintf(w, "%s published, including %d that had been blocked\n", Count(resolved+unblocked, "row"), unblocked)
	case unblocked > 0:
		fmt.Fprintf(w, "%s discarded, %s unblocked and published\n", Count(resolved, "row"), Count(unblocked, "row"))
	case resolved > 1:
		fmt.Fprintf(w, "%s %s\n", Count(resolved, "row"), a.success())
	}
	return nil
}

// printUnblocked lists the rows that the request unblocked in vain, and returns the number of published ones.
func (a RequestResult) printUnblocked(w io.Writer) (published int) {
	for _, l := range a.Blocked {
		i, found := FindDeadLetter(a.Remaining, l.Sequence)
		switch {
		case !found:
			published++
		case a.Remaining[i].Reason == checkpoint.Poison:
			fmt.Fprintf(w, "held       %s  key %s  was unblocked, but cannot be published either: %s\n",
				Escape(l.EventID), Clip(keyOf(l), 16), Escape(a.Remaining[i].Error))
		}
	}
	return published
}

// PrintSubmitted is the output with --wait 0s.
func (a RequestResult) PrintSubmitted(w io.Writer, asJSON bool) error {
	if asJSON {
		return a.Print(w, true)
	}
	_, err := fmt.Fprintf(w, "requested %s of %s: the leader applies it within seconds\n", a.Request, Count(len(a.Selected), "row"))
	return err
}

// Err returns waitErr if set, or an error if selected rows remain dead-lettered.
func (a RequestResult) Err(waitErr error) error {
	n := 0
	for _, l := range a.Selected {
		if _, found := FindDeadLetter(a.Remaining, l.Sequence); found {
			n++
		}
	}
	switch {
	case waitErr != nil:
		return waitErr
	case n > 0:
		return fmt.Errorf("still dead-lettered: %d of %s", n, Count(len(a.Selected), "row"))
	}
	return nil
}

// FindDeadLetter searches a list sorted by dead-letter id.
func FindDeadLetter(deadLetters []deadletter.Entry, id int64) (int, bool) {
	return slices.BinarySearchFunc(deadLetters, id, func(l deadletter.Entry, n int64) int { return cmp.Compare(l.Sequence, n) })
}
