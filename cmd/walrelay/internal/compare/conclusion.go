package compare

import (
	"fmt"
	"slices"
)

const (
	// tailEvents is how many events must lie above a percentile for it to be shown. With fewer, it
	// only restates the maximum.
	tailEvents = 10
	// similarRatio is the latency ratio below which a single run cannot rank two modes.
	similarRatio = 1.2
	// busyLimit is the CPU utilization above which latency is mostly time spent in the run queue.
	busyLimit = 0.85
	// lateWriters is the share of the requested rate below which the writers did not keep up.
	lateWriters = 0.9
)

// percentile is one column of a latency table.
type percentile struct {
	name  string
	oneIn int64 // one event in this many lies above it
	value func(Spread) float64
}

var (
	p50  = percentile{"p50", 2, func(s Spread) float64 { return s.P50 }}
	p90  = percentile{"p90", 10, func(s Spread) float64 { return s.P90 }}
	p99  = percentile{"p99", 100, func(s Spread) float64 { return s.P99 }}
	p999 = percentile{"p99.9", 1000, func(s Spread) float64 { return s.P999 }}
	peak = percentile{"max", 0, func(s Spread) float64 { return s.Max }}
)

// sample is the number of events in the smallest of the modes' samples.
func (r *Report) sample() int64 {
	n := r.Modes[0].Spans[0].N
	for _, m := range r.Modes {
		n = min(n, m.Spans[0].N)
	}
	return n
}

// supported returns those of the percentiles that the sample is large enough for.
func (r *Report) supported(wanted ...percentile) []percentile {
	return slices.DeleteFunc(wanted, func(p percentile) bool { return r.sample() < p.oneIn*tailEvents })
}

func (r *Report) columns() []percentile { return r.supported(p50, p90, p99, p999, peak) }

// conclude fills in the conclusion and the warnings from the measured modes. It first puts the
// modes in the order of All, because scripts may rely on their positions.
func (r *Report) conclude() {
	slices.SortFunc(r.Modes, func(a, b Result) int { return modeIndex(a.Mode) - modeIndex(b.Mode) })
	slices.SortFunc(r.Skipped, func(a, b Skipped) int { return modeIndex(a.Mode) - modeIndex(b.Mode) })

	first := r.Modes[0]
	headline := r.supported(p50, p99)
	for _, p := range headline {
		if len(r.Modes) == 1 {
			r.Conclusion = append(r.Conclusion, fmt.Sprintf("%s: %s takes %s ms.", p.name, first.Mode, ms(p.value(first.Spans[0]))))
		}
	}

	// Iterate in reverse, so that the comparison with polling without NOTIFY comes first.
	for _, other := range slices.Backward(r.Modes[1:]) {
		for _, p := range headline {
			ours := p.value(first.Spans[0])
			theirs := p.value(other.Spans[0])
			r.Conclusion = append(r.Conclusion, fmt.Sprintf("%s: %s is %s %s (%s ms against %s ms).",
				p.name, first.Mode, relation(ours, theirs), other.Mode, ms(ours), ms(theirs)))
		}
	}

	if first.replicas == 1 && len(headline) > 0 && r.measured("wal") && r.measured("polling+notify") {
		r.Conclusion = append(r.Conclusion, "The topic was not replicated. "+effectOfReplicas(first, r.Modes[1], headline))
	}

	for _, p := range r.supported(p50, p90, p99, p999) {
		r.Supported = append(r.Supported, p.name)
	}

	if !slices.Contains(r.Supported, p99.name) {
		r.Warnings = append(r.Warnings, fmt.Sprintf("%d events per mode are too few for p99, which needs %d. Raise --for or --rate.",
			r.sample(), p99.oneIn*tailEvents))
	}
	r.warnIfOverloaded()
}

// effectOfReplicas qualifies the comparison of wal with polling+notify. It speaks of a lead only if wal has one at each percentile.
func effectOfReplicas(wal, notify Result, headline []percentile) string {
	for _, p := range headline {
		if p.value(notify.Spans[0]) < similarRatio*p.value(wal.Spans[0]) {
			return "Replicas would add latency to every mode."
		}
	}
	return "With replicas, wal has a smaller lead over polling+notify, or none."
}

func (r *Report) measured(mode string) bool {
	return slices.ContainsFunc(r.Modes, func(m Result) bool { return m.Mode == mode })
}

func (r *Report) warnIfOverloaded() {
	const advice = "The latencies do not compare the modes reliably. Stop other work or lower --rate."
	busy := 0.0
	written := float64(r.Rate)
	for _, m := range r.Modes {
		busy = max(busy, m.Busy)
		written = min(written, m.Written)
	}

	switch {
	case busy > busyLimit:
		r.Warnings = append(r.Warnings, fmt.Sprintf("This machine was overloaded: CPU utilization reached %.0f %%. %s", 100*busy, advice))
	case written < lateWriters*float64(r.Rate):
		r.Warnings = append(r.Warnings, fmt.Sprintf("This machine or the database was overloaded: the writers reached %.0f of %d events/s. %s",
			written, r.Rate, advice))
	}
}

// relation describes the latency ours relative to theirs.
func relation(ours, theirs float64) string {
	ratio := theirs / ours
	word := "faster"
	if ours > theirs {
		ratio = ours / theirs
		word = "slower"
	}

	switch {
	case ratio < similarRatio:
		return "about as fast as"
	case ratio < 10:
		return fmt.Sprintf("%.1f times %s than", ratio, word)
	}

	return fmt.Sprintf("%.0f times %s than", ratio, word)
}
