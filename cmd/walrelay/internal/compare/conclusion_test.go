package compare

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

func measured(mode string, events int64, p50, p99 float64) Result {
	return Result{Mode: mode, Written: 200, Spans: []Spread{{N: events, P50: p50, P99: p99}}}
}

func TestConclusion(t *testing.T) {
	r := Report{Rate: 200, Modes: []Result{
		measured("wal", 4000, 0.5, 4), measured("polling+notify", 4000, 0.55, 2), measured("polling", 4000, 250, 500),
	}}

	r.conclude()
	want := []string{
		"p50: wal is 500 times faster than polling (0.50 ms against 250 ms).",
		"p99: wal is 125 times faster than polling (4.00 ms against 500 ms).",
		"p50: wal is about as fast as polling+notify (0.50 ms against 0.55 ms).",
		"p99: wal is 2.0 times slower than polling+notify (4.00 ms against 2.00 ms).",
	}
	if !slices.Equal(r.Conclusion, want) || len(r.Warnings) > 0 {
		t.Errorf("conclusion %q, warnings %q", r.Conclusion, r.Warnings)
	}
}

func TestLeadOverNotifyIsQualifiedWithoutReplicas(t *testing.T) {
	for other, want := range map[string]bool{"polling+notify": true, "polling": false} {
		r := Report{Rate: 200, Modes: []Result{measured("wal", 4000, 1, 2), measured(other, 4000, 2, 4)}}
		r.Modes[0].replicas = 1
		r.conclude()
		if got := strings.Contains(strings.Join(r.Conclusion, " "), "not replicated"); got != want {
			t.Errorf("against %s: %q", other, r.Conclusion)
		}
	}
}

func TestPercentilesNeedASample(t *testing.T) {
	for events, want := range map[int64]string{19: "", 20: "p50", 999: "p50 p90", 1000: "p50 p90 p99", 10_000: "p50 p90 p99 p99.9"} {
		r := Report{Rate: 200, Modes: []Result{measured("wal", events, 1, 2)}}
		r.conclude()
		hasP99 := strings.Contains(strings.Join(r.Conclusion, ""), "p99")
		if got := strings.Join(r.Supported, " "); got != want || hasP99 != (events >= 1000) || hasP99 != (len(r.Warnings) == 0) {
			t.Errorf("%d events: percentiles %q, want %q; conclusion %q, warnings %q", events, got, want, r.Conclusion, r.Warnings)
		}
	}
}

func TestOverloadWarning(t *testing.T) {
	busy := measured("wal", 4000, 1, 2)
	late := measured("wal", 4000, 1, 2)
	busy.Busy = 0.97
	late.Written = 120
	for want, m := range map[string]Result{"CPU utilization reached 97 %": busy, "the writers reached 120 of 200 events/s": late} {
		r := Report{Rate: 200, Modes: []Result{m}}
		r.conclude()
		if len(r.Warnings) != 1 || !strings.Contains(r.Warnings[0], want) {
			t.Errorf("warnings %q, want %q", r.Warnings, want)
		}
	}
}

func TestWarningsPrecedeTheConclusion(t *testing.T) {
	r := report(t)
	r.Warnings = []string{"The machine was overloaded."}
	r.Conclusion = []string{"p50: wal is faster."}

	var text strings.Builder
	if err := r.Text(&text); err != nil {
		t.Fatal(err)
	}

	for _, output := range []string{text.String(), r.summary()} {
		if _, after, _ := strings.Cut(output, r.Warnings[0]); !strings.Contains(after, r.Conclusion[0]) {
			t.Errorf("the conclusion does not follow the warning:\n%s", output)
		}
	}
}

func TestModesKeepTheGivenOrder(t *testing.T) {
	var got []string
	for _, m := range selected([]string{"polling", "wal", "polling"}) {
		got = append(got, m.Name)
	}

	if want := []string{"polling", "wal"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// Scripts may select a mode or a conclusion by its position.
func TestReportIgnoresTheOrderOfMeasurement(t *testing.T) {
	r := Report{
		Modes:   []Result{measured("polling", 100, 250, 500), measured("wal", 100, 0.5, 4)},
		Skipped: []Skipped{{Mode: "polling+notify"}, {Mode: "wal"}},
	}

	r.conclude()
	if !strings.HasPrefix(r.Conclusion[0], "p50: wal is 500 times faster") {
		t.Errorf("conclusion %q", r.Conclusion)
	}
	if r.Modes[0].Mode != "wal" || r.Skipped[0].Mode != "wal" {
		t.Errorf("the first mode is %s, and the first skipped one is %s; want wal", r.Modes[0].Mode, r.Skipped[0].Mode)
	}
}

func TestStageBarsShareOneScale(t *testing.T) {
	bars := report(t).stageBars()
	for _, want := range []string{`class="b0" style="width:1.00%"`, `class="b1" style="width:100.00%"`} {
		if strings.Count(bars, want) != 3 {
			t.Errorf("want three bars with %s:\n%s", want, bars)
		}
	}
}

func TestColourDoesNotDependOnOtherModes(t *testing.T) {
	r := Report{Modes: []Result{{Mode: "polling"}}}
	if legend := r.legend(); !strings.Contains(legend, `class="b2"`) {
		t.Errorf("the legend is %s, want polling's usual class b2", legend)
	}
}

func TestNoLeadIsClaimedUnlessWALWon(t *testing.T) {
	for _, c := range []struct {
		p50, p99 float64 // of polling+notify
		lead     bool
	}{{2, 4, true}, {0.5, 1, false}, {1.1, 2.1, false}, {2, 1, false}} {
		r := Report{Rate: 200, Modes: []Result{measured("wal", 4000, 1, 2), measured("polling+notify", 4000, c.p50, c.p99)}}
		r.Modes[0].replicas = 1
		r.conclude()
		if got := strings.Contains(strings.Join(r.Conclusion, " "), "lead"); got != c.lead {
			t.Errorf("%+v: %q", c, r.Conclusion)
		}
	}
}

func TestReportBeginsWithWhatItsHeadlineDependsOn(t *testing.T) {
	var text, page strings.Builder
	r := report(t)
	if err := errors.Join(r.Text(&text), r.HTML(&page)); err != nil {
		t.Fatal(err)
	}

	head, _, _ := strings.Cut(text.String(), "events/s for")
	card, _, _ := strings.Cut(page.String(), "</section>")
	for _, want := range []string{"POLLING_INTERVAL=250ms", "polling was skipped", "logical replication", "trigger sends NOTIFY", "queries the table every"} {
		if !strings.Contains(head, want) || !strings.Contains(card, want) {
			t.Errorf("want %q at the start of both:\n%s\n%s", want, head, card)
		}
	}
}
