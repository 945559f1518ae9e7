package status

import (
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"walrelay/cmd/walrelay/internal/printer"
	"walrelay/relay"
	"walrelay/relay/monitor"
	"walrelay/runner/status"
)

// Long text is wrapped and control characters are escaped.
func TestStatusFitsATerminal(t *testing.T) {
	now := time.Now()
	s := status.Report{Status: relay.Status{Mode: "wal", Phase: "streaming", Since: now.Add(-90 * time.Second), Reason: strings.Repeat("very long words ", 20)}}
	s.Table = "public.outbox"
	s.Topics = []string{"\x1b[31m<script>" + strings.Repeat("x", 200), "b"}
	s.AllTopics = 2
	s.Pending = new(int64(48_000))
	s.Oldest = new(125.0)
	s.Slot = &monitor.Slot{Slot: "walrelay", RetainedBytes: 3 << 30, SafeWALSize: -1, WALStatus: "extended"}
	s.ToDo = []monitor.ToDo{{Text: "2 rows are dead-lettered", Command: "walrelay dead-letter list"}}
	var b strings.Builder
	printReport(&b, s, "", now)

	for line := range strings.Lines(b.String()) {
		if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > printer.Screen {
			t.Errorf("%d characters: %s", n, line)
		}
	}

	for _, want := range []string{
		"NOT READY: very long", "streaming for 1m30s", "<script>", "48,000 rows, the oldest for 2m5s",
		"retains 3.0 GiB of WAL (wal_status is extended)", "→ walrelay dead-letter list",
	} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("no %q in\n%s", want, b.String())
		}
	}

	if strings.Contains(b.String(), "\x1b") {
		t.Error("a topic's escape sequence reached the terminal")
	}
}

func TestStatusShowsALaggingSlotAndItsNearerLimit(t *testing.T) {
	s := report("", standby)
	s.Slot = &monitor.Slot{Slot: "walrelay", WALStatus: "reserved", SafeWALSize: 12 << 30, BytesUntilDrop: new(int64(10 << 30)), LagSeconds: new(90.0)}
	s.Classify(noon)
	var b strings.Builder
	printReport(&b, s, "", noon)

	text := strings.Join(strings.Fields(b.String()), " ")
	for _, want := range []string{"the leader is LAGGING", "another relay is the leader", "lag 0 B and 1m30s", "WAL (10 GiB more until the relay drops"} {
		if !strings.Contains(text, want) || strings.Contains(text, "invalidation") {
			t.Errorf("want %q, and no invalidation:\n%s", want, &b)
		}
	}
}

func TestStatusCallsPercentilesEstimates(t *testing.T) {
	for _, latency := range [][]monitor.Latency{nil, {{Stage: "sent until acknowledged", Median: 768, P95: 998}}} {
		var s status.Report
		s.Latency = latency
		var b strings.Builder
		printReport(&b, s, "", time.Now())
		if strings.Contains(b.String(), "estimated") != (latency != nil) {
			t.Errorf("with %d stages:\n%s", len(latency), &b)
		}
	}
}

func TestStatusShowsNoUnknownFigureAsZero(t *testing.T) {
	for _, c := range []struct {
		slot    monitor.Slot
		sampled *time.Time
		want    string
	}{
		{want: "lag and retained WAL are unknown"},
		{slot: monitor.Slot{WALStatus: "reserved"}, want: "lag and retained WAL are unknown"}, // from a stream that has ended
		{slot: monitor.Slot{WALStatus: "reserved", Confirmed: "0/0", RetainedBytes: 56}, sampled: new(noon), want: "lag unknown, retains 56 B"},
		{slot: monitor.Slot{WALStatus: "reserved", Confirmed: "0/1"}, sampled: new(noon), want: "lag 0 B, retains 0 B"},
	} {
		s := status.Report{Status: relay.Status{Phase: "connecting", Slot: &c.slot}}
		s.Counted = c.sampled
		if got := slotText(s); !strings.Contains(got, c.want) {
			t.Errorf("%+v is shown as %q, want %q", c.slot, got, c.want)
		}
	}
}

func TestStatusDoesNotWrapACommand(t *testing.T) {
	command := "walrelay pause --pipeline orders --topic " + strings.Repeat("shop.", 20) + "issued"
	var out strings.Builder

	printer.FieldWriter{W: &out}.Advice(command + "  # lets the other topics continue")

	lines := strings.Split(out.String(), "\n")
	if strings.TrimSpace(lines[0]) != "→ "+command || strings.TrimSpace(lines[1]) != "# lets the other topics continue" {
		t.Errorf("want the command and its comment on one line each, got:\n%s", &out)
	}
}

func TestStatusShowsTheWholeOutageByTheRelaysClock(t *testing.T) {
	s := report("")
	s.Now = noon.Add(40 * time.Second)
	s.Phase = "stopped"
	s.Since = noon.Add(34 * time.Second)
	s.DownSince = new(noon.Add(5 * time.Second))
	s.Last = &monitor.Failure{Text: "connection refused", At: s.Since, Server: monitor.PostgreSQL}

	var b strings.Builder
	printReport(&b, s, "", s.Clock())
	for _, want := range []string{"stopped for 35s", "counted 40s ago, before the outage", "6s ago, from PostgreSQL: connection refused"} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("no %q in\n%s", want, &b)
		}
	}
}

func TestHeadlineOfAReport(t *testing.T) {
	now := time.Now()
	for want, change := range map[string]func(*status.Report){
		"mode      standby for":     func(s *status.Report) { s.Mode = "polling"; s.Phase = "standby" },
		"ready, but NO CONTACT":     func(s *status.Report) { s.Silent = true },
		"but LAGGING (catching up)": func(s *status.Report) { s.CatchingUp = true; s.Oldest = new(90.0) },
		"(counted 40s ago)":         func(s *status.Report) { s.Counted = new(now.Add(-40 * time.Second)); s.Pending = new(int64(0)) },
	} {
		var s status.Report
		s.Ready = true
		change(&s)

		var out strings.Builder
		printReport(&out, s, "", now)
		if !strings.Contains(out.String(), want) {
			t.Errorf("the report lacks %q:\n%s", want, &out)
		}
	}
}
