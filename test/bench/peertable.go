package main

import (
	"fmt"
	"slices"
	"strings"
)

// peerResult holds the measurements of one peer.
type peerResult struct {
	ID       string   `json:"id"`
	Name     string   `json:"name"`
	Version  string   `json:"version"`
	Settings string   `json:"settings"`
	Series   []series `json:"series"`

	Timelines []timeline `json:"timelines,omitempty"` // one per trial of section "busy"

	prefix string // of the names that record receives in the current phase
}

func (r *peerResult) record(name string, value float64, unit string) {
	r.Series = appendSample(r.Series, r.prefix+name, value, unit)
}

// values returns a figure's value in each round.
func (r *peerResult) values(name string) []float64 {
	if i := slices.IndexFunc(r.Series, func(s series) bool { return s.Name == name }); i >= 0 {
		return r.Series[i].Values
	}
	return nil
}

func (r *result) peersNote() string {
	return fmt.Sprintf("Catch-up: %d rows in transactions of %d, about 300 bytes of jsonb, timed from the first record.\n"+
		"Latency: commit to consumer, single-row commits. CPU and RSS: the publishing process only.\n"+
		"PostgreSQL CPU: all server processes, with the writers' backends at a steady rate and without a later vacuum.\n"+
		"10 kB events: a backlog of %d rows. Old snapshot: taken before the backlog, which is also published before the latency is measured.\n"+
		"Debezium keeps one JVM for all catch-up and latency rounds, after a warm-up round of each.", r.Rows, r.TransactionRows, r.Rows/largeBacklogDivisor)
}

// peerTable has a column per peer and a row per figure, with "-" for what was not measured.
func peerTable(title, note string, all []peerResult) table {
	t := table{title: title, note: note, head: []string{""}}
	for column, r := range all {
		t.head = append(t.head, r.Name)
		t.note += "\n" + strings.TrimSuffix(r.Name+": "+r.Version+", "+r.Settings, ", ")
		for _, s := range r.Series {
			i := slices.IndexFunc(t.rows, func(row []string) bool { return row[0] == s.label() })
			if i < 0 {
				i = len(t.rows)
				t.rows = append(t.rows, append([]string{s.label()}, slices.Repeat([]string{"-"}, len(all))...))
			}
			t.rows[i][column+1] = spread(s.Values)
		}
	}
	return t
}
