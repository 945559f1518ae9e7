package main

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const chartFile = "docs/images/bulk-job.svg"

// generated matches a part of a page that render replaces, with its markers.
var generated = regexp.MustCompile(`(?s)(<!-- figures: (\S+) -->\n).*?(<!-- end of figures -->)`)

// render returns the contents of the pages and the chart, by their paths below root.
func (f figures) render(root string) (map[string]string, error) {
	chart, err := f.chart()
	if err != nil {
		return nil, err
	}

	blocks := map[string]string{"run": f.describeRun()}
	tables := figureTables()
	for name, t := range tables {
		var inReadme []figureCell
		if name != summaryTable {
			inReadme = f.cellsOf(tables[summaryTable])
		}

		blocks[name], err = f.markdown(t, inReadme)
		if err != nil {
			return nil, err
		}
	}

	// The tables have verified that these medians were measured.
	blocks["headline"] = fmt.Sprintf("At %d events/s on one machine, the median time from commit to consumer is **%s ms**, "+
		"[compared with](#compared-with-debezium-and-a-polling-worker)\n%s ms for a tuned Debezium and %s ms for a polling worker.\n",
		lowRate, f.medianLatency(latencyPart, "walrelay", lowRate),
		f.medianLatency(latencyPart, "debezium-tuned", lowRate), f.medianLatency(latencyPart, "worker", lowRate))
	blocks[summaryTable] += fmt.Sprintf("\nMeasured on %s.\n", f.Machine)

	files := map[string]string{filepath.Join(root, chartFile): chart}
	for _, page := range []string{"README.md", "docs/reference/benchmarks.md", "docs/development/benchmarks.md"} {
		path := filepath.Join(root, page)
		text, err := os.ReadFile(path)
		files[path] = generated.ReplaceAllStringFunc(string(text), func(old string) string {
			m := generated.FindStringSubmatch(old)
			block, known := blocks[m[2]]
			if !known {
				err = errors.Join(err, fmt.Errorf("%s: the marker %q is unknown or repeated", page, m[2]))
			}
			delete(blocks, m[2])
			return m[1] + "\n" + block + "\n" + m[3]
		})
		if err != nil {
			return nil, err
		}
	}

	if len(blocks) > 0 {
		return nil, fmt.Errorf("no page has the markers %q", slices.Sorted(maps.Keys(blocks)))
	}
	return files, nil
}

// of returns a peer's results in a part, which are empty if it was not measured.
func (f figures) of(part, peer string) *peerResult {
	for _, r := range f.Parts[part] {
		if r.ID == peer {
			return &r
		}
	}
	return &peerResult{}
}

// medianLatency formats a peer's median latency at a rate, in milliseconds.
func (f figures) medianLatency(part, peer string, rate int) string {
	return rounded(median(f.of(part, peer).values(fmt.Sprintf("p50 at %d commits/s", rate))))
}

// shown returns a column's results in a part. If that part has measured the column's alternative too, it returns the
// results with the lower median latency.
func (f figures) shown(part string, c figureColumn) *peerResult {
	usual := f.of(part, c.peer)
	other := f.of(part, c.alternative)

	p50 := fmt.Sprintf("p50 at %d commits/s", lowRate)
	if len(other.values(p50)) > 0 && median(other.values(p50)) < median(usual.values(p50)) {
		return other
	}
	return usual
}

func (f figures) describeRun() string {
	s := f.Sizes
	debezium := f.of(latencyPart, "debezium-tuned")
	date, _, _ := strings.Cut(f.At, "T")
	if f.Resumed {
		date += "; the run was interrupted and resumed"
	}

	version := fmt.Sprintf("commit `%s`, built with %s", f.Commit, f.Go)
	if f.ClusterCommit != "" {
		version += fmt.Sprintf("; the replicated cluster was measured later, at commit `%s`", f.ClusterCommit)
	}

	var out strings.Builder
	for _, line := range [][2]string{
		{"Date", date},
		{"Machine", f.Machine},
		{"Servers", f.PostgreSQL + " and " + f.Kafka},
		{"walrelay", version},
		{"Debezium", strings.TrimPrefix(debezium.Version, "Debezium ") + ", with `" + strings.ReplaceAll(debezium.Settings, " ", "`, `") + "`"},
		{"Debezium's warm-up", grouped(warmUpBacklogs*warmUpFactor*s.Rows) + " events in backlogs, followed by steady load at both rates"},
		{"The broker's warm-up", fmt.Sprintf("%s records, and %g s of transactions", grouped(warmRecords), s.transactionWarmUp().Seconds())},
		{"Polling worker", f.of(latencyPart, "worker").Settings},
		{"Backlog", fmt.Sprintf("%s events, or %s large ones, in transactions of %d or 1", grouped(s.Rows), grouped(s.Rows/largeBacklogDivisor), perTransaction)},
		{"Steady load", fmt.Sprintf("%g s per round for the main comparison at %d events/s, %g s for sizing, and otherwise %g s",
			s.window().Seconds(), lowRate, s.sizingWindow().Seconds(), s.shortWindow().Seconds())},
		{"The cluster's load", fmt.Sprintf("%g s per round at %d events/s, and %g s at %d",
			s.window().Seconds(), replicatedRate, s.clusterWindow().Seconds(), lowRate)},
		{"The cluster's warm-up", fmt.Sprintf("%g s at %d events/s each for walrelay, exactly-once and both settings of Debezium",
			(replicatedWarmUpFactor * s.window()).Seconds(), lowRate)},
		{"Old snapshot", grouped(s.snapshotRows()) + " events are published under it before the measurement"},
		{"Bulk job", fmt.Sprintf("%s rows, while the writers commit %d events/s", grouped(s.BusyRows), busyRate)},
	} {
		fmt.Fprintf(&out, "- **%s:** %s.\n", line[0], line[1])
	}
	return out.String()
}

// figureCell identifies a figure.
type figureCell struct{ part, peer, series string }

func (f figures) cell(row figureRow, c figureColumn) figureCell {
	return figureCell{row.part, f.shown(row.part, c).ID, c.prefix + row.series}
}

func (f figures) cellsOf(t figureTable) (all []figureCell) {
	for _, row := range t.rows {
		for _, c := range t.columns {
			all = append(all, f.cell(row, c))
		}
	}
	return all
}

// readmeLink replaces a figure that the README shows. The pages are two folders below it.
const readmeLink = "[README](../../README.md#compared-with-debezium-and-a-polling-worker)"

func (f figures) markdown(t figureTable, inReadme []figureCell) (string, error) {
	line := func(cells []string) string { return "| " + strings.Join(cells, " | ") + " |\n" }
	head := []string{"Measurement"}
	for _, c := range t.columns {
		head = append(head, c.title)
	}
	if !t.brief {
		head = append(head, "Rounds")
	}

	text := line(head) + "|---|" + strings.Repeat("--:|", len(head)-1) + "\n"
	for _, row := range t.rows {
		var samples [][]float64
		for _, c := range t.columns {
			values := f.shown(row.part, c).values(c.prefix + row.series)
			if len(values) == 0 {
				return "", fmt.Errorf("part %s of the results lacks %q for %s", row.part, c.prefix+row.series, c.peer)
			}
			samples = append(samples, values)
		}

		cells := t.cells(row, samples)
		for i, c := range t.columns {
			if slices.Contains(inReadme, f.cell(row, c)) {
				cells[1+i] = readmeLink
			}
		}
		text += line(cells)
	}
	return text, nil
}

// cells formats a row, given each column's values in all rounds.
func (t figureTable) cells(row figureRow, samples [][]float64) []string {
	cells := []string{row.title}
	for i, values := range samples {
		cell := rounded(median(values))
		if t.ranked && row.best != nil && isClearlyBest(samples, i, row.best) {
			cell = "**" + cell + "**"
		}
		if low, high := rounded(slices.Min(values)), rounded(slices.Max(values)); !t.brief && low != high {
			cell += " (" + low + "–" + high + ")"
		}
		cells = append(cells, cell)
	}

	if !t.brief {
		cells = append(cells, strconv.Itoa(len(samples[0])))
	}
	return cells
}

// isClearlyBest reports whether every round of column i is better than every round of the other columns, also after rounding.
// A single round has no range, so it shows no clear difference.
func isClearlyBest(samples [][]float64, i int, best func([]float64) float64) bool {
	if slices.ContainsFunc(samples, func(values []float64) bool { return len(values) < 2 }) {
		return false
	}
	rival := best(slices.Concat(slices.Concat(samples[:i], samples[i+1:])...))
	return !slices.ContainsFunc(samples[i], func(v float64) bool { return rounded(best([]float64{v, rival})) == rounded(rival) })
}

// rounded formats v with at most three significant digits, since further ones are noise.
func rounded(v float64) string {
	if v < 100 {
		return number(v)
	}
	unit := math.Pow10(len(strconv.Itoa(int(v))) - 3)
	return grouped(int(math.Round(v/unit) * unit))
}

// grouped formats n with thousands separators.
func grouped(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", grouped(n/1000), n%1000)
}
