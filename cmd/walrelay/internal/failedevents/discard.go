package failedevents

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/spf13/cobra"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/cmd/walrelay/internal/progress"
	"walrelay/internal/commalist"
	"walrelay/postgres/deadletter"
)

// discard selects the events, asks for confirmation and prints the outcome.
func (f *flags) discard(ctx context.Context, cmd *cobra.Command, s store) error {
	selected, err := s.events(ctx, f.filter)
	if err != nil {
		return err
	}

	// Consumers of one topic store the same ids and keys, and seldom fail for the same reason.
	if consumers := consumersOf(selected); len(consumers) > 1 && len(f.filter.consumers) == 0 {
		return cli.Usagef("the events belong to several consumers: add --consumer with one or more of %s", commalist.Join(consumers, display.MaxResultLines))
	}

	out := cmd.OutOrStdout()
	preview := func(w io.Writer) error { return printPreview(w, selected) }
	switch {
	case f.dryRun && f.json:
		return printer.JSON(out, groups(selected))
	case len(selected) == 0:
		if !f.json {
			fmt.Fprintln(out, noEventsMessage(f.filter))
		}
		return nil
	case f.dryRun:
		return preview(out)
	case !f.yes:
		confirmation := display.Discard{Count: len(selected), Noun: "event", Never: "handled", Preview: preview}
		if err := confirmation.Confirm(cmd); err != nil {
			return err
		}
	}

	var done atomic.Int64
	stop := progress.NewLine(cmd.ErrOrStderr(), printer.IsTerminal(cmd.ErrOrStderr())).Follow(int64(len(selected)), done.Load)
	discarded, err := s.discard(ctx, selected, &done)
	stop()
	if err != nil {
		return err
	}

	if err := printOutcomes(out, selected, discarded, f.json); err != nil {
		return err
	}
	if gone := len(selected) - len(discarded); gone > 0 {
		return errors.New(printer.Count(gone, "event") + " had already been handled or discarded")
	}
	return nil
}

func consumersOf(events []*event) []string {
	names := make(map[string]bool)
	for _, e := range events {
		names[e.Consumer] = true
	}
	return slices.Sorted(maps.Keys(names))
}

// groups counts the events by reason and topic, largest first.
func groups(events []*event) []deadletter.Group {
	counts := make(map[deadletter.Group]int)
	for _, e := range events {
		counts[deadletter.Group{Reason: e.Reason, Topic: e.Topic}]++
	}
	return deadletter.SortGroups(counts)
}

// unblocked returns the number of events that remain of the keys whose first event is selected.
func unblocked(selected []*event) (n int) {
	freed := make(map[queue]bool)
	for _, e := range selected {
		if e.Blocks > 0 {
			freed[e.queue()] = true
			n += e.Blocks
		} else if freed[e.queue()] {
			n--
		}
	}
	return n
}

func printPreview(w io.Writer, selected []*event) error {
	if err := display.Groups(w, deadletter.Discard, groups(selected)); err != nil {
		return err
	}

	if n := unblocked(selected); n > 0 {
		fmt.Fprintf(w, "%s blocked by them would be handled afterwards.\n", printer.Count(n, "event"))
	}
	return nil
}

// printOutcomes prints what has become of the selected events. discarded has row ids.
func printOutcomes(w io.Writer, selected []*event, discarded map[int64]bool, asJSON bool) error {
	type line struct {
		*event
		Outcome string `json:"outcome"`
		Why     string `json:"why,omitempty"`
	}

	lines := make([]line, len(selected))
	for i := range selected {
		lines[i] = line{event: selected[i], Outcome: "discarded"}
		if !discarded[selected[i].Row] {
			lines[i] = line{event: selected[i], Outcome: "gone", Why: "it had already been handled or discarded"}
		}
	}

	if asJSON {
		return printJSON(w, lines)
	}

	if len(lines) > display.MaxResultLines { // only the exceptions
		lines = slices.DeleteFunc(lines, func(l line) bool { return discarded[l.Row] })
	}
	for _, l := range lines[:min(len(lines), display.MaxResultLines)] {
		display.Outcome(w, l.Outcome, l.EventID, display.Key(l.Key), l.Why)
	}

	total := printer.Count(len(discarded), "event") + " discarded"
	if n := unblocked(selected); n > 0 {
		total += fmt.Sprintf(", %d unblocked for the consumer's next retry", n)
	}
	_, err := fmt.Fprintln(w, total)
	return err
}
