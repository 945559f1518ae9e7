package status

import (
	"fmt"
	"io"
	"strings"
	"time"

	"golang.org/x/text/language"
	"golang.org/x/text/message"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/internal/size"
	"walrelay/runner/status"
)

// oldCount exceeds the time between the counts of an idle relay. Slow queries make them less frequent.
const oldCount = 20 * time.Second

var numbers = message.NewPrinter(language.English)

// printReport prints the text form of one relay's status.
func printReport(w io.Writer, s status.Report, note string, now time.Time) {
	out := printer.FieldWriter{W: w}
	if note != "" {
		printer.Paragraph(w, "", note)
	} else {
		state := "ready"
		lagging := s.State == status.StateLagging || (s.CatchingUp && s.Lagging(now))
		switch {
		case !s.Ready:
			state = "NOT READY: " + s.Reason
		case s.Silent:
			state = "ready, but NO CONTACT with PostgreSQL"
		case lagging && s.Phase == "standby":
			state = "ready as a standby, but the leader is LAGGING"
		case lagging:
			state = "ready, but LAGGING"
		}
		if s.CatchingUp {
			state += " (catching up)"
		}

		out.Line("relay", "%s", state)
		activity := s.Phase
		if s.Mode != s.Phase && s.Phase != "standby" { // a standby does not know the leader's mode
			activity = s.Mode + ", " + s.Phase
		}

		why := s.Why
		if s.Phase == "standby" && (s.HasLeader == nil || *s.HasLeader) {
			why = "another relay is the leader"
		}

		since := s.Since
		if s.DownSince != nil && !s.Silent {
			since = *s.DownSince
		}

		out.Line("mode", "%s for %s: %s", activity, status.DurationText(now.Sub(since)), why)
		out.Line("rate", "%s, %s published since startup", rate(s.Rate), numbers.Sprint(s.Published))

		for i, l := range s.Latency {
			name := ""
			if i == 0 {
				name = "latency"
			}
			out.Line(name, "%-30s p50 %-8s p95 %s", l.Stage, ms(l.Median), ms(l.P95))
		}

		if len(s.Latency) > 0 {
			out.Line("", "(estimated from histogram buckets, for the last minute)")
		}
	}

	topics := ""
	if s.AllTopics > 0 {
		topics = fmt.Sprintf(" to %s: %s", printer.Count(s.AllTopics, "topic"), strings.Join(s.Topics[:min(3, len(s.Topics))], ", "))
		if s.AllTopics > 3 {
			topics += ", …"
		}
	}

	if s.Pipeline != "" {
		out.Line("pipeline", "%s", s.Pipeline)
	}
	if s.Database != "" || s.Server != "" { // an embedded relay reports neither
		out.Line("database", "%s on %s", s.Database, strings.Join(s.Servers, ", "))
	}

	out.Line("table", "%s%s", s.Table, topics)
	switch {
	case s.Pending == nil && s.Oldest != nil:
		out.Line("backlog", "an unknown number of rows, the oldest for %s", status.DurationText(s.Lag()))
	case s.Pending == nil:
		out.Line("backlog", "unknown")
	case *s.Pending == 0:
		out.Line("backlog", "none")
	default:
		out.Line("backlog", "%s, the oldest for %s", countGrouped(*s.Pending, "row"), status.DurationText(time.Duration(*s.Oldest*float64(time.Second))))
	}

	switch {
	case s.Pending == nil, s.Counted == nil:
	case s.DownSince != nil && s.Counted.Before(*s.DownSince):
		out.Line("", "(counted %s ago, before the outage)", status.DurationText(now.Sub(*s.Counted)))
	case s.Outdated, now.Sub(*s.Counted) > oldCount:
		out.Line("", "(counted %s ago)", status.DurationText(now.Sub(*s.Counted)))
	}

	if s.Slot != nil {
		out.Line("slot", "%s", slotText(s))
	}

	if g := s.Gap; g != nil {
		out.Line("WAL gap", "%s ago: %s to %s (%s, recovery: %s)", status.DurationText(now.Sub(g.At)), g.From, g.To, g.Cause, g.Recovery)
	}

	if s.Last != nil {
		out.Line("error", "%s", s.Last.Describe(status.DurationText(now.Sub(s.Last.At))+" ago"))
	}

	for _, t := range s.ToDo {
		out.Line("action", "%s", t.Text)
		out.Advice(t.Command)
	}
}

// slotText describes the slot's lag, and the limit that its WAL would reach first.
func slotText(s status.Report) string {
	current := s.Counted != nil || s.Phase == "streaming" // otherwise any figures are those of the last stream
	if s.WALStatus == "" || !current {
		return s.Slot.Slot + ": lag and retained WAL are unknown"
	}

	lag := size.Rounded(float64(s.LagBytes))
	if s.Confirmed == "0/0" { // the slot is being created
		lag = "unknown"
	}
	if s.SlotLag() >= time.Second {
		lag += " and " + status.DurationText(s.SlotLag())
	}

	text := fmt.Sprintf("%s: lag %s, retains %s of WAL", s.Slot.Slot, lag, size.Rounded(float64(s.RetainedBytes)))
	var notes []string
	if s.WALStatus != "reserved" { // PostgreSQL's word for the normal state
		notes = append(notes, "wal_status is "+s.WALStatus)
	}

	switch {
	case s.BytesUntilDrop != nil:
		notes = append(notes, size.Rounded(float64(*s.BytesUntilDrop))+" more until the relay drops the slot")
	case s.SafeWALSize >= 0:
		notes = append(notes, size.Rounded(float64(s.SafeWALSize))+" more until invalidation")
	}

	if len(notes) == 0 {
		return text
	}

	return text + " (" + strings.Join(notes, ", ") + ")"
}

func countGrouped(n int64, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return numbers.Sprint(n) + " " + what + "s"
}

func rate(r *float64) string {
	if r == nil {
		return "– events/s"
	}
	return numbers.Sprintf("%.*f events/s", decimals(*r), *r)
}

// decimals returns the number of decimal places to show for v.
func decimals(v float64) int {
	if v >= 10 || v == 0 {
		return 0
	}
	return 1
}

func ms(v float64) string {
	if v >= 1000 {
		return fmt.Sprintf("%.1f s", v/1000)
	}
	return fmt.Sprintf("%.*f ms", decimals(v), v)
}
