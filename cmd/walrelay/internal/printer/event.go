package printer

import (
	"fmt"
	"io"
	"time"

	"walrelay/checkpoint"
	"walrelay/cmd/walrelay/internal/audit"
)

// Event prints where an event is, and what to do about it. program starts each suggested command.
func Event(w io.Writer, e *audit.Event, program string, after checkpoint.AfterPublish) {
	out := fieldWriter{w}
	out.line("event", "%s", e.EventID)

	if e.RowID != "" {
		row := e.RowID + " of " + e.Table
		if !e.At.IsZero() {
			row += ", from " + e.At.Format(time.RFC3339)
		}
		out.line("row", "%s", row)
	}

	if e.Topic != "" {
		out.line("topic", "%s", e.Topic)
	}

	state, action := eventState(e, program, after)
	out.line("state", "%s", state)

	for _, at := range e.Locations {
		if at.Topic == e.Topic {
			out.line("record", "partition %d, offset %d", at.Partition, at.Offset)
		} else {
			out.line("record", "topic %s, partition %d, offset %d", at.Topic, at.Partition, at.Offset)
		}
	}

	if e.Request != "" {
		out.line("request", "%s, which no relay has carried out yet", e.Request)
	}

	for _, note := range e.Notes {
		out.line("note", "%s", note)
	}

	if action != "" { // not wrapped, so that it can be pasted
		fmt.Fprintf(w, "%-*s%s\n", nameWidth, "action", Escape(action))
	}
}

func eventState(e *audit.Event, program string, after checkpoint.AfterPublish) (state, action string) {
	republish := program + " replay --event-id " + ShellWord(e.EventID)
	if e.Keeps { // replay sends only marked rows
		republish = "after a gap, " + program + " slot recover; see docs/advanced/without-marks.md#recovery-with-keep"
	}

	switch e.State {
	case audit.NoRow:
		if after == checkpoint.Delete {
			return "no such row in " + e.Table + ": it was published and deleted (RELAY_AFTER_PUBLISH=delete), or it was never committed", ""
		}
		return "no such row in " + e.Table + ": it was never committed, or it has been deleted by retention, a discard or the application", ""
	case audit.Excluded:
		return "excluded: the row does not match the settings for pending rows. Only a stream publishes it, and only if it matched them when inserted", ""
	case audit.Pending:
		return "pending: the relay has yet to publish it, or to record that it has", program + " status"
	case audit.Blocked:
		if e.BlockedBy == "" {
			return "blocked: it follows earlier dead letters of its key, which are being retried or discarded", program + " dead-letter list"
		}
		return "blocked by the dead letter " + e.BlockedBy + ", which has the same key", program + " dead-letter show " + ShellWord(e.BlockedBy)
	case audit.DeadLettered:
		return "dead-lettered: " + e.Error, program + " dead-letter show " + ShellWord(e.EventID)
	case audit.Paused:
		return "waiting in the dead-letter table, because its topic is paused or unavailable", program + " status"
	case audit.Discarded:
		return "discarded by an operator: it will not be published", ""
	case audit.Mismatched:
		return "on Kafka, but MISMATCHED: the record's " + e.Differs + " is not what the row and the settings yield", republish
	case audit.Missing:
		return "MISSING: the row counts as published, but Kafka has no record of it", republish
	case audit.Unverified:
		return "unverified: the row counts as published, but its record cannot be identified", ""
	}

	return "on Kafka", ""
}
