package compare

import (
	_ "embed"
	"fmt"
	"html"
	"io"
	"math"
	"strings"

	"github.com/HdrHistogram/hdrhistogram-go"
)

//go:embed report.html
var page string

// figure is a chart with one shape per mode. Its coordinates are percentages of the plot area.
type figure struct {
	xTicks []tick
	yTicks []tick
	shapes []shape
}

type tick struct {
	at    float64
	label string
}

type shape struct {
	mode string
	n    int // colour index
	path string
}

// HTML writes the report as a self-contained page.
func (r *Report) HTML(w io.Writer) error {
	_, err := strings.NewReplacer(
		"{load}", markup("%s, through each mode in turn. %s, on %s; %s.", r.load(), r.Servers, r.Machine, r.At.Format("2006-01-02 15:04 MST")),
		"{totals}", r.totals(), "{legend}", r.legend(), "{percentiles}", r.percentiles().draw("curve", "latency by percentile"),
		"{distribution}", r.distribution().draw("area", "distribution of latency"),
		"{summary}", r.summary(), "{headings}", r.headings("<th>%s</th>"),
		"{stages}", r.stageBars(), "{spans}", r.spans(), "{costs}", r.costs(), "{modes}", r.modes(),
	).WriteString(w, page)
	return err
}

// markup is Sprintf with HTML-escaped string arguments. Importing html/template would disable the
// linker's removal of unused methods and add 5 MB to the binary.
func markup(format string, args ...any) string {
	for i, arg := range args {
		if text, ok := arg.(string); ok {
			args[i] = html.EscapeString(text)
		}
	}
	return fmt.Sprintf(format, args...)
}

func (r *Report) summary() string {
	var out strings.Builder
	for _, line := range r.Warnings {
		out.WriteString(markup(`<p class="warning"><b>Warning:</b> %s</p>`, line))
	}

	for _, line := range r.Conclusion {
		out.WriteString(markup(`<p class="conclusion">%s</p>`, line))
	}

	for _, l := range r.Skipped {
		out.WriteString(markup(`<p class="warning">%s was skipped: %s</p>`, l.Mode, l.Reason))
	}
	return out.String()
}

func (r *Report) totals() string {
	var out strings.Builder
	for _, m := range r.Modes {
		out.WriteString(markup("<tr><td>%s</td>", m.Mode) + r.cells("<td>%s</td>", m.Spans[0]) + markup("<td>%d</td></tr>\n", m.Spans[0].N))
	}
	return out.String()
}

// spans returns the table rows for the pipeline stages, that is, all spans but the total.
func (r *Report) spans() string {
	var out strings.Builder
	for i := range spans[1:] {
		for k, m := range r.Modes {
			s := m.Spans[i+1]
			name := ""
			if k == 0 {
				name = s.Name
			}
			out.WriteString(markup(`<tr><td>%s</td><td class="name">%s</td>`, name, m.Mode) + r.cells("<td>%s</td>", s) + "</tr>\n")
		}
	}
	return out.String()
}

func (r *Report) costs() string {
	var out strings.Builder
	for _, m := range append([]Result{r.Baseline}, r.Modes...) {
		c := m.Cost
		out.WriteString(markup("<tr><td>%s</td><td>%.2f</td><td>%.2f</td><td>%.2f</td><td>%.0f</td><td>%s</td><td>%s</td><td>%s</td></tr>\n",
			m.Mode, c.Transactions, c.Updated, c.Dead, c.WAL, formatNonZero(m.CPU), formatNonZero(m.MiB()), formatNonZero(m.Rate)))
	}
	return out.String()
}

func (r *Report) modes() string {
	var out strings.Builder
	for _, m := range allModes() {
		out.WriteString(markup("<li><b>%s</b> %s.</li>", m.Name, m.what))
	}
	return "<ul>" + out.String() + markup("</ul><p>This run used POLLING_INTERVAL=%s.</p>", r.PollingInterval)
}

func (r *Report) legend() string {
	var out strings.Builder
	for _, m := range r.Modes {
		out.WriteString(markup(`<span><i class="b%d"></i>%s</span>`, modeIndex(m.Mode), m.Mode))
	}
	return `<div class="legend">` + out.String() + "</div>"
}

// stageBars draws the median of each stage after the commit, all on one linear scale.
func (r *Report) stageBars() string {
	if len(r.supported(p50)) == 0 {
		return ""
	}

	const afterCommit = 2
	longest := 0.001
	for _, m := range r.Modes {
		for _, s := range m.Spans[afterCommit:] {
			longest = max(longest, s.P50)
		}
	}

	var out strings.Builder
	for i := afterCommit; i < len(spans); i++ {
		out.WriteString(markup("<h3>%s</h3>", spans[i].name))
		for _, m := range r.Modes {
			median := m.Spans[i].P50
			out.WriteString(
				markup(`<div class="row"><span>%s</span><div class="stack"><span class="b%d" style="width:%.2f%%"></span></div><span>%s ms</span></div>`+"\n",
					m.Mode, modeIndex(m.Mode), 100*median/longest, ms(median)))
		}
	}

	return out.String()
}

// scale is a logarithmic axis of milliseconds.
type scale struct{ low, high float64 }

// scaleOf returns an axis that covers all modes, rounded to powers of ten.
func (r *Report) scaleOf() scale {
	low, high := math.Inf(1), 0.0
	for _, m := range r.Modes {
		low, high = min(low, ms64(m.total.ValueAtPercentile(1))), max(high, ms64(m.total.Max()))
	}

	if high == 0 {
		low, high = 1, 10
	}
	return scale{math.Floor(math.Log10(max(low, 0.01))), math.Ceil(math.Log10(max(high, 0.01)))}
}

func ms64(us int64) float64 { return float64(us) / 1000 }

// of returns the position of v on the axis, from 0 to 1.
func (s scale) of(v float64) float64 {
	return max(0, (math.Log10(max(v, 0.0001))-s.low)/(s.high-s.low))
}

func (s scale) ticks(at func(float64) float64) []tick {
	var all []tick
	for e := s.low; e <= s.high; e++ {
		v := math.Pow(10, e)
		label := fmt.Sprintf("%g ms", v)
		if v >= 1000 {
			label = fmt.Sprintf("%g s", v/1000)
		}
		all = append(all, tick{at(s.of(v)), label})
	}
	return all
}

// draw renders the figure as SVG. Only the inner element is scaled, so the labels have the same size on any screen.
func (f figure) draw(class, label string) string {
	var out strings.Builder
	out.WriteString(markup(`<div class="chart"><svg role="img" aria-label="%s">`, label))

	for _, t := range f.yTicks {
		out.WriteString(markup(`<line class="grid" x2="100%%" y1="%.2[1]f%%" y2="%.2[1]f%%"/><text x="-6" y="%.2[1]f%%" dy="4" text-anchor="end">%[2]s</text>`,
			t.at, t.label))
	}

	for _, t := range f.xTicks {
		out.WriteString(markup(`<line class="grid" y2="100%%" x1="%.2[1]f%%" x2="%.2[1]f%%"/><text x="%.2[1]f%%" y="100%%" dy="18" text-anchor="middle">%[2]s</text>`,
			t.at, t.label))
	}

	out.WriteString(`<svg viewBox="0 0 100 100" preserveAspectRatio="none">`)
	for _, s := range f.shapes {
		out.WriteString(markup(`<path class="%s m%d" d="%s"><title>%s</title></path>`, class, s.n, s.path, s.mode))
	}

	return out.String() + "</svg></svg></div>"
}

func (figure) x(share float64) float64 { return 100 * share }
func (figure) y(share float64) float64 { return 100 * (1 - share) }

// percentiles plots latency by percentile, with p90, p99 and p99.9 evenly spaced.
func (r *Report) percentiles() figure {
	var f figure
	s := r.scaleOf()

	// End the axis at the highest percentile that the sample is large enough for.
	rarest := math.Log10(max(float64(r.sample())/tailEvents, 1.1))
	f.yTicks = s.ticks(f.y)

	f.xTicks = []tick{{f.x(0), "min"}}
	for _, p := range r.supported(p50, p90, p99, p999) {
		f.xTicks = append(f.xTicks, tick{f.x(math.Log10(float64(p.oneIn)) / rarest), p.name})
	}

	for _, m := range r.Modes {
		var path strings.Builder
		for i := range 101 {
			step := rarest * float64(i) / 100
			p := 100 * (1 - math.Pow(10, -step))
			command := "L"
			if path.Len() == 0 {
				command = "M"
			}
			fmt.Fprintf(&path, "%s%.2f %.2f", command, f.x(step/rarest), f.y(s.of(ms64(max(m.total.Min(), m.total.ValueAtPercentile(p))))))
		}

		f.shapes = append(f.shapes, shape{mode: m.Mode, n: modeIndex(m.Mode), path: path.String()})
	}

	return f
}

// distribution plots a latency histogram for each mode.
func (r *Report) distribution() figure {
	var f figure
	s := r.scaleOf()
	f.xTicks = s.ticks(f.x)

	const bins = 60
	most := 0.0
	shares := make([][]float64, len(r.Modes))
	for i, m := range r.Modes {
		shares[i] = make([]float64, bins)
		for _, b := range m.total.Distribution() {
			if b.Count == 0 {
				continue
			}
			at := min(bins-1, max(0, int(s.of(ms64(middle(b)))*bins)))
			shares[i][at] += float64(b.Count) / float64(m.total.TotalCount())
		}

		for _, v := range shares[i] {
			most = max(most, v)
		}
	}

	for _, v := range []float64{0, most / 2, most} {
		f.yTicks = append(f.yTicks, tick{f.y(v / most), fmt.Sprintf("%.0f %%", 100*v)})
	}

	for i, m := range r.Modes {
		var path strings.Builder
		fmt.Fprintf(&path, "M%.2f %.2f", f.x(0), f.y(0))
		for b, v := range shares[i] {
			fmt.Fprintf(&path, "L%.2f %.2fL%.2f %.2f", f.x(float64(b)/bins), f.y(v/most), f.x(float64(b+1)/bins), f.y(v/most))
		}
		fmt.Fprintf(&path, "L%.2f %.2fZ", f.x(1), f.y(0))
		f.shapes = append(f.shapes, shape{mode: m.Mode, n: modeIndex(m.Mode), path: path.String()})
	}

	return f
}

func middle(b hdrhistogram.Bar) int64 { return (b.From + b.To) / 2 }
