package deadletters

import (
	"fmt"
	"io"
	"iter"
	"time"

	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/postgres/deadletter"
	"walrelay/postgres/settle"
)

// The outcome of a row that is still a dead letter, in JSON and in text.
const (
	held    = "held"
	remains = "remains"
)

// requestResult is the outcome of a retry or discard request.
type requestResult struct {
	Program string // the start of suggested commands
	Request string
	Paused  map[string]time.Time

	Selected rowChanges // selected by the flags
	Blocked  rowChanges // blocked by the selected rows
}

// rowChanges is a set of dead letters that may be too large for memory.
type rowChanges struct {
	Count   int
	Changes iter.Seq2[deadletter.Change, error] // of those that remain, except as ListsEveryRow says
}

// ListsEveryRow reports whether the output also needs the selected rows that have left the dead-letter table.
func (r requestResult) ListsEveryRow(asJSON bool) bool {
	return asJSON || r.Selected.Count <= display.MaxResultLines
}

// success is the outcome of a row that has left the dead-letter table.
func (r requestResult) success() string {
	if r.Request == deadletter.Discard {
		return "discarded"
	}
	return "published"
}

// outcome returns published, discarded, held (still dead-lettered) or asked (request pending). The
// last two come with a reason.
func (r requestResult) outcome(l *deadletter.Entry) (what, why string) {
	if l == nil {
		return r.success(), ""
	}

	_, paused := r.Paused[l.Topic]
	switch {
	case l.Request != "":
		return "asked", "the relay has not answered yet"
	case l.BlockedBy != "":
		return held, "blocked by " + l.BlockedBy
	case l.Reason == settle.Poison:
		return held, "still cannot be published: " + l.Error
	case paused:
		return held, "its topic is paused: " + r.Program + " resume --topic " + printer.ShellWord(l.Topic)
	}

	return "asked", "next to be published"
}

// Print lists each row's outcome, and returns the number of selected rows that remain.
func (r requestResult) Print(w io.Writer, asJSON bool) (remaining int, err error) {
	type line struct {
		deadletter.Entry
		Outcome string `json:"outcome"`
		Why     string `json:"why,omitempty"`
	}

	listed := 0
	for c, err := range r.Selected.Changes {
		if err != nil {
			return 0, err
		}
		if c.After != nil {
			remaining++
		}

		listed++
		switch what, why := r.outcome(c.After); {
		case asJSON:
			if err := printer.JSON(w, []line{{c.Before, what, why}}); err != nil {
				return 0, err
			}
		case listed <= display.MaxResultLines:
			if what == held {
				what = remains
			}
			display.Outcome(w, what, c.Before.EventID, keyOf(c.Before), why)
		}
	}

	if asJSON {
		return remaining, nil
	}
	r.printOmitted(w, listed)

	return remaining, r.printTotals(w, r.Selected.Count-remaining)
}

// printOmitted counts those of a list's rows that exceed display.MaxResultLines.
func (r requestResult) printOmitted(w io.Writer, rows int) {
	if rows > display.MaxResultLines {
		fmt.Fprintf(w, "… and %d more: %s dead-letter list\n", rows-display.MaxResultLines, r.Program)
	}
}

func (r requestResult) printTotals(w io.Writer, resolved int) error {
	switch unblocked, err := r.printUnblocked(w); {
	case err != nil:
		return err
	case unblocked > 0 && r.Request == deadletter.Retry:
		fmt.Fprintf(w, "%s published, including %d that had been blocked\n", printer.Count(resolved+unblocked, "row"), unblocked)
	case unblocked > 0:
		fmt.Fprintf(w, "%s discarded, %s unblocked and published\n", printer.Count(resolved, "row"), printer.Count(unblocked, "row"))
	case resolved > 1:
		fmt.Fprintf(w, "%s %s\n", printer.Count(resolved, "row"), r.success())
	}
	return nil
}

// printUnblocked lists the rows that the request unblocked in vain, and returns the number of published ones.
func (r requestResult) printUnblocked(w io.Writer) (published int, err error) {
	published = r.Blocked.Count
	poison := 0
	for c, err := range r.Blocked.Changes {
		if err != nil {
			return 0, err
		}
		published--
		if c.After.Reason != settle.Poison {
			continue
		}

		poison++
		if poison <= display.MaxResultLines {
			display.Outcome(w, remains, c.Before.EventID, keyOf(c.Before), "was unblocked, but cannot be published either: "+c.After.Error)
		}
	}

	r.printOmitted(w, poison)
	return published, nil
}

// PrintSubmitted is the output with --wait 0s, which describes the rows as they were before the request.
func (r requestResult) PrintSubmitted(w io.Writer, asJSON bool) error {
	if !asJSON {
		_, err := fmt.Fprintf(w, "requested %s of %s: the leader applies it within seconds\n", r.Request, printer.Count(r.Selected.Count, "row"))
		return err
	}

	changes := r.Selected.Changes
	r.Selected.Changes = func(yield func(deadletter.Change, error) bool) {
		for c, err := range changes {
			if !yield(deadletter.Change{Before: c.Before, After: &c.Before}, err) {
				return
			}
		}
	}

	_, err := r.Print(w, true)
	return err
}

// Err returns waitErr if set, or an error if selected rows remain dead-lettered.
func (r requestResult) Err(remaining int, waitErr error) error {
	if waitErr != nil {
		return waitErr
	}
	if remaining == 0 {
		return nil
	}
	return fmt.Errorf("still dead-lettered: %d of %s", remaining, printer.Count(r.Selected.Count, "row"))
}
