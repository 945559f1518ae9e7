package compare

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// Report holds the results of a run.
type Report struct {
	Conclusion []string `json:"conclusion,omitempty"`
	Warnings   []string `json:"warnings,omitempty"`
	Supported  []string `json:"supported_percentiles,omitempty"` // those that the sample is large enough for

	At      time.Time `json:"at"`
	Machine string    `json:"machine"`
	Servers string    `json:"servers"`
	Rate    int       `json:"events_per_second"`
	Seconds float64   `json:"seconds"`
	Payload int       `json:"payload_bytes"`
	PerTx   int       `json:"events_per_transaction"`

	PollingInterval string `json:"polling_interval"`

	Baseline Result    `json:"baseline"`
	Modes    []Result  `json:"modes"`
	Skipped  []Skipped `json:"left_out,omitempty"`
}

// Skipped is a mode that could not be measured.
type Skipped struct {
	Mode   string `json:"mode"`
	Reason string `json:"reason"`
}

// Result holds the measurements of one mode.
type Result struct {
	Mode   string   `json:"mode"`
	What   string   `json:"what,omitempty"`
	Events int      `json:"events"`
	Rate   float64  `json:"events_per_second,omitempty"`      // achieved, until the last event arrived
	CPU    float64  `json:"relay_cpu_us_per_event,omitempty"` // of the relay's process
	Peak   int64    `json:"relay_peak_rss_bytes,omitempty"`   // of the relay's process
	Cost   Cost     `json:"database"`                         // includes the writers
	Spans  []Spread `json:"latency,omitempty"`                // from commit to consumer first, then its parts

	Busy    float64 `json:"machine_cpu_utilization,omitempty"`   // 0 to 1; Linux only
	Written float64 `json:"events_written_per_second,omitempty"` // the rate that the writers reached

	from     time.Time
	total    *hdrhistogram.Histogram
	replicas int16 // of the topic
}

// Spread is the latency distribution of one span, in milliseconds.
type Spread struct {
	Name string  `json:"span"`
	P50  float64 `json:"p50_ms"`
	P90  float64 `json:"p90_ms"`
	P99  float64 `json:"p99_ms"`
	P999 float64 `json:"p99_9_ms"`
	Max  float64 `json:"max_ms"`
	N    int64   `json:"events"`
}

// fill computes the spans from the journal's events since from.
func (r *Result) fill(j *journal, from time.Time) {
	for i, h := range j.histograms(from) {
		if i == 0 {
			r.total = h
		}
		r.Spans = append(r.Spans, Spread{
			Name: spans[i].name, N: h.TotalCount(), Max: ms64(h.Max()),
			P50: ms64(h.ValueAtPercentile(50)), P90: ms64(h.ValueAtPercentile(90)), P99: ms64(h.ValueAtPercentile(99)), P999: ms64(h.ValueAtPercentile(99.9)),
		})
	}
}

// JSON writes the report as JSON.
func (r *Report) JSON(w io.Writer) error {
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	return enc.Encode(r)
}

// load describes the workload.
func (r *Report) load() string {
	return fmt.Sprintf("%d events/s for %.0f s, %d per transaction, payload of about %d bytes", r.Rate, r.Seconds, r.PerTx, r.Payload)
}

// Text writes the report for a terminal.
func (r *Report) Text(out io.Writer) error {
	w := bufio.NewWriter(out)
	for _, line := range r.Warnings {
		fmt.Fprintln(w, "Warning:", line)
	}
	if len(r.Warnings) > 0 {
		fmt.Fprintln(w)
	}

	fmt.Fprintln(w, "Latency from commit to consumer")
	for _, line := range r.Conclusion {
		fmt.Fprintln(w, " ", line)
	}
	for _, l := range r.Skipped {
		fmt.Fprintf(w, "  %s was skipped: %s\n", l.Mode, l.Reason)
	}

	fmt.Fprintf(w, "\nModes, with POLLING_INTERVAL=%s\n", r.PollingInterval)
	for _, m := range allModes() {
		fmt.Fprintf(w, "  %-15s %s\n", m.Name, m.what)
	}

	fmt.Fprintf(w, "\n%s; %s, on %s\n\n", r.load(), r.Servers, r.Machine)
	fmt.Fprintf(w, "%-40s%s\n", "ms", r.headings(" %9s"))

	for i := range spans {
		for k, m := range r.Modes {
			name := ""
			if k == 0 {
				name = spans[i].name
			}
			fmt.Fprintf(w, "%-24s %-15s%s\n", name, m.Mode, r.cells(" %9s", m.Spans[i]))
		}
	}

	fmt.Fprintf(w, "\n%-16s %13s %8s %11s %7s %10s %9s %9s\n", "per event", "transactions", "updates", "dead tuples", "WAL B", "CPU µs", "RSS MiB", "events/s")
	for _, m := range append([]Result{r.Baseline}, r.Modes...) {
		c := m.Cost
		fmt.Fprintf(w, "%-16s %13.2f %8.2f %11.2f %7.0f %10s %9s %9s\n",
			m.Mode, c.Transactions, c.Updated, c.Dead, c.WAL, formatNonZero(m.CPU), formatNonZero(m.MiB()), formatNonZero(m.Rate))
	}

	fmt.Fprintln(w, "CPU and RSS are for the relay. Transactions and WAL include the writers and any other activity.")
	return w.Flush()
}

// headings formats the name of each supported percentile.
func (r *Report) headings(format string) string {
	var out strings.Builder
	for _, p := range r.columns() {
		fmt.Fprintf(&out, format, p.name)
	}
	return out.String()
}

// cells formats the value of each supported percentile.
func (r *Report) cells(format string, s Spread) string {
	var out strings.Builder
	for _, p := range r.columns() {
		fmt.Fprintf(&out, format, ms(p.value(s)))
	}
	return out.String()
}

// MiB returns the relay's peak RSS in MiB.
func (r Result) MiB() float64 { return float64(r.Peak) / (1 << 20) }

func formatNonZero(v float64) string {
	if v == 0 {
		return "–"
	}
	return fmt.Sprintf("%.0f", v)
}

// ms formats v with about three significant digits.
func ms(v float64) string {
	switch {
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}
