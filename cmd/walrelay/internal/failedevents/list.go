package failedevents

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"walrelay/cmd/walrelay/internal/cli"
	"walrelay/cmd/walrelay/internal/deadletters/display"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/outbox"
	"walrelay/postgres/settle"
)

func (f *flags) list(ctx context.Context, w io.Writer, s store) error {
	events, sum, err := f.lines(ctx, s)
	if err != nil {
		return err
	}

	switch {
	case f.json:
		err = printJSON(w, events)
	case len(events) == 0 || sum.keys == 0:
		_, err = fmt.Fprintln(w, noEventsMessage(f.filter))
	case f.everyEvent:
		err = printList(w, s.inbox, events, sum, sum.matching)
	default:
		err = printList(w, s.inbox, events, sum, sum.keys)
	}
	if err != nil {
		return err
	}
	return cli.ExitStatus(f.filter.olderThan == nil || len(events) == 0)
}

// lines returns the events that the list shows. The totals are only for text output.
func (f *flags) lines(ctx context.Context, s store) (events []*event, sum totals, err error) {
	if f.filter.selectsWholeKeys() { // if every key is listed, one scan is faster than grouping them in the database
		events, err = s.events(ctx, f.filter)
		sum = summarize(events)
		if !f.everyEvent {
			events = slices.DeleteFunc(events, func(e *event) bool { return e.BlockedBy != "" })
		}
		return events, sum, err
	}

	if !f.everyEvent {
		return s.firstEvents(ctx, f.filter, 1)
	}

	events, err = s.events(ctx, f.filter)
	if err != nil || f.json {
		return events, sum, err
	}

	oneKey := f.filter
	oneKey.limit = 1
	_, sum, err = s.firstEvents(ctx, oneKey, 1)
	return events, sum, err
}

// summarize needs all events of their keys.
func summarize(events []*event) totals {
	sum := totals{events: len(events), matching: len(events)}
	for _, e := range events {
		if e.BlockedBy == "" {
			sum.keys++
		}
		if sum.oldest.IsZero() || e.StoredAt.Before(sum.oldest) {
			sum.oldest = e.StoredAt
		}
	}
	return sum
}

// printList prints a line for each event. all is the number of lines without a limit.
func printList(w io.Writer, inbox outbox.Table, events []*event, sum totals, all int) error {
	lines := make([]display.Line, len(events))
	for i, e := range events {
		var retries, blocks string
		if e.Reason == settle.Poison {
			retries = strconv.Itoa(e.retries())
		}
		if e.Blocks > 0 {
			blocks = strconv.Itoa(e.Blocks)
		}

		lines[i].Error = e.cause()
		lines[i].Cells = []string{e.StoredAt.UTC().Format(printer.MinuteLayout), printer.Escape(e.Consumer), printer.Clip(display.Key(e.Key), 16),
			display.Reason(e.Reason), printer.Clip(printer.Dash(e.Topic), 32), printer.Dash(retries), printer.Dash(blocks), printer.Escape(e.EventID)}
	}

	table := display.Table{Header: []string{"SINCE (UTC)", "CONSUMER", "KEY", "REASON", "TOPIC", "RETRIES", "BLOCKS", "EVENT ID"}}
	if err := table.Print(w, lines); err != nil {
		return err
	}

	table.PrintTotals(w, printer.Count(sum.events, "event")+" of "+printer.Count(sum.keys, "key"), all, sum.oldest, time.Now())
	_, err := fmt.Fprintf(w, "Details: walrelay inbox show <event id>%s. After you fix the cause, the consumer's next retry handles them.\n", tableFlag(inbox))
	return err
}

// cause says why the first event of a key is stored. It is empty for the others.
func (e *event) cause() string {
	if e.Reason == settle.Blocked && e.BlockedBy == "" {
		return untried
	}
	return e.Error
}
