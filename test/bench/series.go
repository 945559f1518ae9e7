package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// series holds the values of one figure, one per round.
type series struct {
	Name   string    `json:"figure"`
	Unit   string    `json:"unit,omitempty"`
	Values []float64 `json:"values"`
}

func (s series) label() string { return strings.TrimSuffix(s.Name+", "+s.Unit, ", ") }

// appendSample adds value to the named series, creating it if needed. It omits an undefined ratio,
// which results from a backlog too small to time.
func appendSample(all []series, name string, value float64, unit string) []series {
	if math.IsNaN(value) || math.IsInf(value, 0) {
		return all
	}
	i := slices.IndexFunc(all, func(s series) bool { return s.Name == name })
	if i < 0 {
		return append(all, series{name, unit, []float64{value}})
	}
	all[i].Values = append(all[i].Values, value)
	return all
}

// record adds one round's value of a figure to the summary.
func (r *result) record(name string, value float64, unit string) {
	r.Series = appendSample(r.Series, name, value, unit)
}

// recordRatios records the ratio of each drain that is labeled what.
func (r *result) recordRatios(name string, all []drainResult, what string) {
	for _, f := range all {
		if f.What == what {
			r.record(name, f.Ratio, "")
		}
	}
}

// recordViolations records a count of lost or reordered events. The run fails unless it is zero.
func (r *result) recordViolations(name string, n int) {
	r.record(name, float64(n), "")
	if n != 0 {
		r.violations = append(r.violations, fmt.Errorf("%s: %d events", name, n))
	}
}

func median(values []float64) float64 {
	n := len(values)
	if n == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(n-1)/2] + sorted[n/2]) / 2
}

// spread formats values as "median (minimum-maximum)".
func spread(values []float64) string {
	switch len(values) {
	case 0:
		return "-"
	case 1:
		return number(values[0])
	}
	return fmt.Sprintf("%s (%s-%s)", number(median(values)), number(slices.Min(values)), number(slices.Max(values)))
}

func seriesTable(all []series) table {
	t := table{title: "Summary", head: []string{"figure", "value", "samples"}}
	for _, s := range all {
		t.rows = append(t.rows, []string{s.label(), spread(s.Values), fmt.Sprint(len(s.Values))})
	}
	return t
}

// aggregate merges measurements with equal labels into one row: the labels, the spread of each
// value and the number of rounds. A zero value means that it was not measured.
func aggregate[T any](all []T, split func(T) (labels [2]string, values []float64)) (rows [][]string) {
	var order [][2]string
	groups := map[[2]string][][]float64{}
	for _, m := range all {
		labels, values := split(m)
		if groups[labels] == nil {
			order = append(order, labels)
		}
		groups[labels] = append(groups[labels], values)
	}

	for _, labels := range order {
		row := labels[:]
		rounds := groups[labels]
		for i := range rounds[0] {
			var column []float64
			for _, values := range rounds {
				if values[i] != 0 {
					column = append(column, values[i])
				}
			}
			row = append(row, spread(column))
		}
		rows = append(rows, append(row, fmt.Sprint(len(rounds))))
	}
	return rows
}

func drainTable(title, note string, all []drainResult) table {
	return table{
		title: title, note: note,
		head: []string{"reader", "socket", "rows/s", "÷ no-op reader", "marked or deleted/s", "CPU µs/row", "peak RSS MiB", "start to first s", "rounds"},
		rows: aggregate(all, func(f drainResult) ([2]string, []float64) {
			return [2]string{f.What, f.Socket}, []float64{f.Rate, f.Ratio, f.Settled, f.CPU, mib(f.Peak), f.First}
		}),
	}
}

// latencyTable shows the baseline in separate columns: the difference between percentiles of two
// distributions is not a latency and can be negative.
func latencyTable(all []latency) table {
	return table{
		title: "Latency",
		note: fmt.Sprintf("From the return of COMMIT to a consumer; single-row commits unless noted. "+
			"The baseline is %d records/s produced directly to Kafka at the same time.", defaultBaselineRate),
		head: []string{"", "events/s", "achieved", "p50 ms", "p99 ms", "baseline p50", "baseline p99", "CPU µs/event", "rounds"},
		rows: aggregate(all, func(l latency) ([2]string, []float64) {
			return [2]string{l.What, fmt.Sprint(l.Rate)}, []float64{l.Achieved, l.Relay.P50, l.Relay.P99, l.Baseline.P50, l.Baseline.P99, l.CPU}
		}),
	}
}
