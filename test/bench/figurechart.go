package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

const timelineStep = 200 * time.Millisecond

// timeline is the wait of events over the course of a workload.
type timeline struct {
	Workload string  `json:"workload"`
	Seconds  float64 `json:"seconds"` // that the workload took
	// Waits has the longest wait of the events that were committed in each timelineStep, or 0 if there were none.
	Waits []float64 `json:"longest_waits_ms"`
}

// longestWaits returns timeline.Waits for a workload that began at start.
func longestWaits(events *timings, start time.Duration) []float64 {
	waits := []float64{0}
	for i := range events.sent {
		sent := time.Duration(events.sent[i].Load())
		seen := time.Duration(events.seen[i].Load())
		step := int(max(0, sent-start) / timelineStep)
		for len(waits) <= step {
			waits = append(waits, 0)
		}
		waits[step] = max(waits[step], float64(max(1, (seen-sent).Microseconds()))/1000)
	}
	return waits
}

// typical returns the round with the median longest wait, or the worse of the middle two.
func typical(rounds []timeline) timeline {
	return slices.SortedStableFunc(slices.Values(rounds), func(a, b timeline) int {
		return cmp.Compare(slices.Max(a.Waits), slices.Max(b.Waits))
	})[len(rounds)/2]
}

// axis runs from 0 to a whole number of steps.
type axis struct {
	step  float64
	steps int
}

// axisFor returns an axis that reaches limit in at most five round steps.
func axisFor(limit float64) axis {
	for exponent := -2; ; exponent++ {
		for _, factor := range []float64{1, 2, 5} {
			if step := factor * math.Pow10(exponent); limit <= 5*step {
				return axis{step, max(1, int(math.Ceil(limit/step)))}
			}
		}
	}
}

// pixels returns the distance of v from the origin, on an axis of the given length.
func (a axis) pixels(v float64, length int) int {
	return int(math.Round(v / a.step / float64(a.steps) * float64(length)))
}

const (
	panelWidth, panelHeight = 236, 170
	panelLeft, panelGap     = 60, 28

	// The chart has its own background, because a page's theme need not be the one that the browser prefers.
	chartHead = `<svg xmlns="http://www.w3.org/2000/svg" width="850" height="330" viewBox="0 0 850 330" font-family="Helvetica, Arial, sans-serif" font-size="13">
<style>
svg { color: #1f2328 } .page { fill: #fff } text { fill: currentColor } .grid { stroke: #888; opacity: .3 } .job { fill: #888; opacity: .18 }
@media (prefers-color-scheme: dark) { svg { color: #e6edf3 } .page { fill: #0d1117 } }
</style>
<rect class="page" width="850" height="330" rx="6"/>
<text x="16" y="26" font-size="15" font-weight="bold">How long events wait when a bulk job inserts %s rows into another table</text>
<text x="16" y="46">The job runs during the shaded period. Each line ends when the program has caught up.</text>
<text x="442" y="316" text-anchor="middle">Time of the event's commit, in seconds since the start of the job</text>
`
)

// chart draws a panel for each compared program, on the same axes.
func (f figures) chart() (string, error) {
	columns := figureTables()["summary"].columns
	var lines []timeline
	var seconds, wait float64
	for _, c := range columns {
		rounds := f.of(busyPart, c.peer).Timelines
		if len(rounds) == 0 {
			return "", fmt.Errorf("part %s of the results lacks the timeline of %s", busyPart, c.peer)
		}
		l := typical(rounds)
		lines = append(lines, l)
		seconds = max(seconds, l.Seconds, float64(len(l.Waits))*timelineStep.Seconds())
		wait = max(wait, slices.Max(l.Waits)/1000)
	}

	x, y := axisFor(seconds), axisFor(wait)
	var out strings.Builder
	draw := func(format string, args ...any) { fmt.Fprintf(&out, format+"\n", args...) }
	fmt.Fprintf(&out, chartHead, grouped(f.Sizes.BusyRows))

	for i, color := range []string{"#2f81f7", "#db6d28", "#2ea043"} {
		draw(`<g transform="translate(%d 270)">`, panelLeft+i*(panelWidth+panelGap))
		draw(`<text y="%d" font-size="14" font-weight="bold">%s</text>`, -panelHeight-12, columns[i].title)
		draw(`<rect class="job" y="%d" width="%d" height="%d"/>`, -panelHeight, x.pixels(lines[i].Seconds, panelWidth), panelHeight)

		for n := range y.steps + 1 {
			v := float64(n) * y.step
			draw(`<path class="grid" d="M0 %dh%d"/>`, -y.pixels(v, panelHeight), panelWidth)
			if i == 0 {
				draw(`<text x="-8" y="%d" text-anchor="end">%.3g s</text>`, 4-y.pixels(v, panelHeight), v)
			}
		}

		for n := range x.steps + 1 {
			v := float64(n) * x.step
			draw(`<text x="%d" y="20" text-anchor="middle">%.3g</text>`, x.pixels(v, panelWidth), v)
		}

		var points []string
		for step, ms := range lines[i].Waits {
			if ms > 0 {
				points = append(points, fmt.Sprintf("%d,%d", x.pixels(float64(step)*timelineStep.Seconds(), panelWidth), -y.pixels(ms/1000, panelHeight)))
			}
		}
		draw(`<polyline fill="none" stroke="%s" stroke-width="2.5" stroke-linejoin="round" points="%s"/>`, color, strings.Join(points, " "))
		draw(`</g>`)
	}
	return out.String() + "</svg>\n", nil
}
