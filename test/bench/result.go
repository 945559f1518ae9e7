package main

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"text/tabwriter"
)

// result holds all measurements of a run.
type result struct {
	At         string        `json:"at"`
	Commit     string        `json:"commit"`
	Machine    string        `json:"machine"`
	PostgreSQL string        `json:"postgresql"`
	Kafka      string        `json:"kafka"`
	Rows       int           `json:"rows"`
	Seconds    float64       `json:"seconds"`
	Series     []series      `json:"series"`
	Drains     []drainResult `json:"drains,omitempty"`
	Latencies  []latency     `json:"latencies,omitempty"`
	Poisoned   []drainResult `json:"poisoned,omitempty"`
	Peers      []peerResult  `json:"peers,omitempty"`
	Encodings  []drainResult `json:"encodings,omitempty"`
	Audited    auditResult   `json:"audited,omitzero"`

	TransactionRows int          `json:"transaction_rows"` // of the backlog in Peers
	Busy            []peerResult `json:"busy,omitempty"`
	BusyRows        int          `json:"busy_rows,omitempty"`

	violations []error // lost or reordered events, which fail the run
}

// table is one block of the output.
type table struct {
	title string
	note  string
	head  []string
	rows  [][]string
}

func (r *result) tables() []table {
	var all []table
	if len(r.Series) > 0 {
		all = append(all, seriesTable(r.Series))
	}
	if len(r.Drains) > 0 {
		all = append(all, drainTable("Drains", fmt.Sprintf("%d rows in transactions of %d, about 300 bytes of jsonb, 1,000 keys; first to last record. Ratios "+
			"are to the adjacent no-op readers.", r.Rows, perTransaction), r.Drains))
	}
	if len(r.Latencies) > 0 {
		all = append(all, latencyTable(r.Latencies))
	}
	if len(r.Poisoned) > 0 {
		all = append(all, drainTable("Rows that cannot be published",
			fmt.Sprintf("%d rows in transactions of %d, RELAY_AFTER_PUBLISH=mark, KAFKA_COMPRESSION=none; until the last row "+
				"is marked. Bad rows are dead-lettered.", r.Rows, perTransaction), r.Poisoned))
	}
	if len(r.Encodings) > 0 {
		t := drainTable("Encodings",
			fmt.Sprintf("%d rows in transactions of %d; RELAY_AFTER_PUBLISH=keep. Ratios are to the adjacent runs with plain JSON.", r.Rows, perTransaction),
			r.Encodings)
		t.head[3] = "÷ JSON"
		all = append(all, t)
	}
	if len(r.Peers) > 0 {
		all = append(all, peerTable("Peers", r.peersNote(), r.Peers))
	}
	if len(r.Busy) > 0 {
		all = append(all, peerTable("Busy database", r.busyNote(), r.Busy))
	}
	return all
}

// number formats v with about three significant digits.
func number(v float64) string {
	switch {
	case v == 0:
		return "0"
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	case v >= 10:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.2f", v)
}

func (r *result) about() string {
	return fmt.Sprintf("%s, %s, on %s; commit %s, %s, %.0f s.", r.PostgreSQL, r.Kafka, r.Machine, r.Commit, r.At, r.Seconds)
}

// text formats the result for a terminal.
func (r *result) text() string {
	var out strings.Builder
	fmt.Fprintln(&out, r.about())
	fmt.Fprintln(&out, "Repeated measurements are shown as median (minimum-maximum).")

	for _, t := range r.tables() {
		fmt.Fprintf(&out, "\n%s\n", t.title)
		if t.note != "" {
			fmt.Fprintln(&out, t.note)
		}
		w := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
		for _, row := range append([][]string{t.head}, t.rows...) {
			fmt.Fprintln(w, "  "+strings.Join(row, "\t"))
		}
		w.Flush() // writes to memory
	}
	return out.String()
}

func writeJSON[T result | figures](path string, r T) error {
	text, err := json.MarshalIndent(r, "", "  ")
	if err == nil {
		err = os.WriteFile(path, append(text, '\n'), 0o644)
	}
	if err != nil {
		return fmt.Errorf("write the results: %w", err)
	}
	return nil
}
