package events

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/audit"
	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/commalist"
)

const (
	shownText   = 40 // characters of a type or a key
	shownGroups = 5
)

// print writes the table and its notes. program starts each suggested command.
func (r result) print(w io.Writer, q audit.Query, program string) error {
	// The advice for an event without a record extends into the last column, instead of widening its own.
	width := len("WHERE")
	for _, e := range r.Events {
		if _, where := e.describe(program); len(e.Locations) > 0 {
			width = max(width, len(where))
		}
	}

	line := func(created, eventType, key, state, where, readers string) string {
		cells := []string{created, eventType, key, state, strings.TrimSpace(fmt.Sprintf("%-*s  %s", width, where, readers))}
		if q.Key != "" || q.AggregateID != "" {
			cells = slices.Delete(cells, 2, 3)
		}
		return strings.Join(cells, "\t")
	}

	var rows []string
	for _, e := range r.Events {
		created := "-"
		if !e.At.IsZero() {
			created = e.At.Format(time.DateTime)
		}

		state, where := e.describe(program)
		rows = append(rows, line(created, cell(e.Type), cell(e.Key), state, where, e.readers()))
	}

	if err := printer.Table(w, line("CREATED (UTC)", "TYPE", "KEY", "STATE", "WHERE", "NOT YET READ BY"), rows); err != nil {
		return err
	}

	for i, note := range r.notes(q) {
		if i == 0 {
			fmt.Fprintln(w)
		}
		fmt.Fprintln(w, printer.Escape(note))
	}
	return nil
}

func cell(text string) string {
	return printer.Dash(printer.Clip(strings.Join(strings.Fields(text), " "), shownText))
}

// describe returns the columns STATE and WHERE.
func (e event) describe(program string) (state, where string) {
	details := program + " audit --event-id " + printer.ShellWord(e.EventID)
	if len(e.Locations) > 0 {
		at := e.Locations[0]
		where = fmt.Sprintf("%s %d/%d", at.Topic, at.Partition, at.Offset)
	}

	switch e.State {
	case audit.OnKafka:
		return "on Kafka", where
	case audit.Mismatched:
		return "other " + e.Differs, where
	case audit.Pending:
		return "pending", "in the outbox: " + program + " status"
	case audit.DeadLettered:
		return "dead letter", cell(cmp.Or(strings.ReplaceAll(e.Code, "_", " "), e.Error)) + ": " + program + " dead-letter show " + printer.ShellWord(e.EventID)
	case audit.Blocked:
		if e.BlockedBy == "" {
			return "blocked", "by earlier dead letters: " + program + " dead-letter list"
		}
		return "blocked", "by a dead letter: " + program + " dead-letter show " + printer.ShellWord(e.BlockedBy)
	case audit.Paused:
		return "waiting", "its topic is paused or unavailable: " + program + " status"
	case audit.Discarded:
		return "discarded", "an operator has discarded it"
	case audit.Excluded:
		return "excluded", "its row is neither pending nor published"
	case audit.Missing:
		return "MISSING", "not in " + e.Topic + ": " + details
	case audit.Unchecked:
		if e.Keeps {
			return "unknown", printer.Dash(e.Topic) + " (not checked)"
		}
		return "published", printer.Dash(e.Topic) + " (not checked)"
	}
	return "unverified", details
}

// readers returns the column NOT YET READ BY.
func (e event) readers() string {
	switch {
	case len(e.Locations) == 0:
		return ""
	case e.NotReadBy == nil:
		return "not checked"
	case len(e.NotReadBy) > 0:
		var names []string
		for _, group := range e.NotReadBy {
			names = append(names, printer.Word(group))
		}
		return commalist.Join(names, shownGroups)
	case len(e.PassedBy) == 0:
		return "no group visible"
	}
	return "-"
}

func (r result) notes(q audit.Query) (notes []string) {
	if r.More {
		notes = append(notes, fmt.Sprintf("These are the newest %d events that match. To see older ones, raise --limit.", len(r.Events)))
	} else if q.SinceIsDefault && !r.Since.IsZero() && len(r.Events) > 0 {
		notes = append(notes, "These are the events of the last seven days. To see older ones, pass --since.")
	}
	notes = append(notes, r.Limits...)

	if slices.ContainsFunc(r.Events, func(e event) bool { return e.State == audit.Mismatched }) {
		notes = append(notes, "A record with another topic, key, value or partition has the event's id, but is not what its row and the settings yield now.")
	}
	if slices.ContainsFunc(r.Events, func(e event) bool { return e.NotReadBy != nil && len(e.NotReadBy)+len(e.PassedBy) == 0 }) {
		notes = append(notes, "Either no consumer group has read the topic, or this Kafka user lacks the ACL Describe on the groups.")
	}
	if slices.ContainsFunc(r.Events, func(e event) bool { return len(e.PassedBy) > 0 }) {
		notes = append(notes, "A group may have failed to handle an event that it has read. Check that on its database: walrelay inbox list")
	}
	return notes
}

// explainNone names the period and the possible reasons.
func explainNone(w io.Writer, list *audit.List, q audit.Query, after checkpoint.AfterPublish) {
	period := "of any age"
	if !list.Since.IsZero() {
		period = "since " + list.Since.Format(time.DateTime) + " UTC"
	}
	fmt.Fprintf(w, "Table %s has no matching event %s. The possible reasons are:\n", printer.Escape(list.Table), period)

	reasons := []string{"The service has not committed it, or has written another value than the filter's."}
	if !list.Since.IsZero() {
		reasons = append(reasons, "It is older: pass an earlier --since.")
	}
	if q.Key != "" {
		reasons = append(reasons, "Its row has a partition key that is not the aggregate id: try --aggregate-id.")
	}

	if after == checkpoint.Delete {
		reasons = append(reasons, "It was published, and its row was deleted (RELAY_AFTER_PUBLISH=delete).")
	} else {
		reasons = append(reasons, "OUTBOX_RETENTION, a discard or the service has deleted its row.")
	}
	if list.MessagePrefix != "" {
		reasons = append(reasons, "It was written as a logical message, which has no row.")
	}

	for _, reason := range reasons {
		printer.Paragraph(w, "- ", reason)
	}
}
