package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestPagesShowTheSavedFigures(t *testing.T) {
	const root = "../.."
	f, err := loadFigures(filepath.Join(root, figuresFile))
	if err != nil {
		t.Fatal(err)
	}

	files, err := f.render(root)
	if err != nil {
		t.Fatal(err)
	}

	for path, want := range files {
		if got, err := os.ReadFile(path); err != nil {
			t.Error(err)
		} else if string(got) != want {
			t.Errorf("%s differs from the saved results: run make figures ARGS=--render", path)
		}
	}

	for name, results := range f.Parts {
		f.Parts[name] = nil
		if _, err := f.render(root); err == nil {
			t.Errorf("the pages were rendered without the part %s", name)
		}
		f.Parts[name] = results
	}
}

func TestEachFigureHasOneHome(t *testing.T) {
	f, err := loadFigures(filepath.Join("../..", figuresFile))
	if err != nil {
		t.Fatal(err)
	}

	tables := figureTables()
	inReadme := f.cellsOf(tables[summaryTable])
	homes := map[figureCell]string{}
	for name, table := range tables {
		for _, cell := range f.cellsOf(table) {
			if other, repeated := homes[cell]; repeated && !slices.Contains(inReadme, cell) {
				t.Errorf("the tables %s and %s both show %+v", other, name, cell)
			}
			homes[cell] = name
		}
	}
}

func TestDebeziumGetsItsBetterLinger(t *testing.T) {
	measured := func(peer string, p50 float64) peerResult {
		r := peerResult{ID: peer}
		r.record(fmt.Sprintf("p50 at %d commits/s", lowRate), p50, "ms")
		return r
	}
	column := figureTables()[summaryTable].columns[1]

	for lingering, want := range map[float64]string{9: debeziumLingerPeer, 11: "debezium-tuned"} {
		f := figures{Parts: map[string][]peerResult{replicatedPart: {measured("debezium-tuned", 10), measured(debeziumLingerPeer, lingering)}}}
		if got := f.shown(replicatedPart, column).ID; got != want {
			t.Errorf("with %v ms against 10: got %s, want %s", lingering, got, want)
		}
	}
}

func TestCells(t *testing.T) {
	samples := [][]float64{{0.7, 9, 0.66}, {50_549, 999.6, 1_234_567}, {0.701, 0.701, 0.701}}
	lowest := slices.Min[[]float64]
	highest := slices.Max[[]float64]
	ranked := figureTable{brief: true, ranked: true}
	for name, c := range map[string]struct {
		table   figureTable
		best    func([]float64) float64
		samples [][]float64
		want    string
	}{
		"ranges and rounds":       {figureTable{}, highest, samples, "|0.70 (0.66–9.00)|50,500 (1,000–1,230,000)|0.70|3"},
		"equal medians":           {ranked, lowest, samples, "|0.70|50,500|0.70"},
		"clearly the highest":     {ranked, highest, samples, "|0.70|**50,500**|0.70"},
		"no value is better":      {ranked, nil, samples, "|0.70|50,500|0.70"},
		"clearly the lowest":      {ranked, lowest, [][]float64{{4, 5, 6}, {1, 2, 3}}, "|5.00|**2.00**"},
		"overlaps the second":     {ranked, highest, [][]float64{{4, 7, 8}, {3, 5, 6}}, "|7.00|5.00"},
		"overlaps only the third": {ranked, lowest, [][]float64{{1, 2, 3}, {4, 5, 6}, {2, 8, 9}}, "|2.00|5.00|8.00"},
		"touches as printed":      {ranked, lowest, [][]float64{{1, 2, 3.001}, {3.002, 5, 6}}, "|2.00|5.00"},
		"one round has no range":  {ranked, lowest, [][]float64{{1}, {9}}, "|1.00|9.00"},
	} {
		if got := strings.Join(c.table.cells(figureRow{best: c.best}, c.samples), "|"); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestLongestWaits(t *testing.T) {
	events := newTimings(time.Now(), 4)
	for i, ms := range [][2]int64{{1000, 1900}, {1100, 1900}, {1450, 1903}, {1601, 1600}} {
		events.sent[i].Store(ms[0] * 1e6)
		events.seen[i].Store(ms[1] * 1e6)
	}
	if got, want := longestWaits(events, time.Second), []float64{900, 0, 453, 0.001}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestHasTimeFor(t *testing.T) {
	began := time.Now()
	at := func(seconds time.Duration) time.Time { return began.Add(seconds * time.Second) }
	for name, c := range map[string]struct {
		round    int
		deadline time.Time
		want     bool
	}{
		"no deadline":             {2, time.Time{}, true},
		"the first round is late": {0, at(1), true},
		"the round just fits":     {2, at(90), true},
		"the round would be late": {2, at(89), false},
	} {
		if got := (peerPhase{deadline: c.deadline}).hasTimeFor(c.round, began, at(60)); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
