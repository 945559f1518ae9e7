package audit

import (
	"fmt"
	"io"
	"time"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/printer"
)

// printEvent prints where an event is, and what to do about it. program starts each suggested command.
func printEvent(w io.Writer, e *Event, program string, after checkpoint.AfterPublish) {
	out := printer.FieldWriter{W: w}
	out.Line("event", "%s", e.EventID)

	if e.RowID != "" {
		row := e.RowID + " of " + e.Table
		if !e.At.IsZero() {
			row += ", from " + e.At.Format(time.RFC3339)
		}
		out.Line("row", "%s", row)
	}

	if e.Topic != "" {
		out.Line("topic", "%s", e.Topic)
	}

	state, action := eventState(e, program, after)
	out.Line("state", "%s", state)

	for _, at := range e.Locations {
		if at.Topic == e.Topic {
			out.Line("record", "partition %d, offset %d", at.Partition, at.Offset)
		} else {
			out.Line("record", "topic %s, partition %d, offset %d", at.Topic, at.Partition, at.Offset)
		}
	}

	if e.Request != "" {
		out.Line("request", "%s, which no relay has carried out yet", e.Request)
	}

	for _, note := range e.Notes {
		out.Line("note", "%s", note)
	}

	if action != "" { // not wrapped, so that it can be pasted
		fmt.Fprintf(w, "%-*s%s\n", printer.NameWidth, "action", printer.Escape(action))
	}
}

func eventState(e *Event, program string, after checkpoint.AfterPublish) (state, action string) {
	republish := program + " replay --event-id " + printer.ShellWord(e.EventID)
	if e.Keeps { // replay sends only marked rows
		republish = "after a gap, " + program + " slot recover; see docs/advanced/without-marks.md#recovery-with-keep"
	}

	switch e.State {
	case NoRow:
		if after == checkpoint.Delete {
			return "no such row in " + e.Table + ": it was published and deleted (RELAY_AFTER_PUBLISH=delete), or it was never committed", ""
		}
		return "no such row in " + e.Table + ": it was never committed, or it has been deleted by retention, a discard or the application", ""
	case Excluded:
		return "excluded: the row does not match the settings for pending rows. Only a stream publishes it, and only if it matched them when inserted", ""
	case Pending:
		return "pending: the relay has yet to publish it, or to record that it has", program + " status"
	case Blocked:
		if e.BlockedBy == "" {
			return "blocked: it follows earlier dead letters of its key, which are being retried or discarded", program + " dead-letter list"
		}
		return "blocked by the dead letter " + e.BlockedBy + ", which has the same key", program + " dead-letter show " + printer.ShellWord(e.BlockedBy)
	case DeadLettered:
		return "dead letter: " + e.Error, program + " dead-letter show " + printer.ShellWord(e.EventID)
	case Paused:
		return "waiting in the dead-letter table, because its topic is paused or unavailable", program + " status"
	case Discarded:
		return "discarded by an operator: it will not be published", ""
	case Mismatched:
		return "on Kafka, but MISMATCHED: the record's " + e.Differs + " is not what the row and the settings yield", republish
	case Missing:
		return "MISSING: the row counts as published, but Kafka has no record of it", republish
	case Unverified:
		return "unverified: the row counts as published, but its record cannot be identified", ""
	}

	return "on Kafka", ""
}
