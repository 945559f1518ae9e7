package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// The results of a second commit are compared with those of the first.
func TestHistoryComparesCommits(t *testing.T) {
	folder := filepath.Join(t.TempDir(), "the figures")
	for _, commit := range []string{"v1", "v2-3-gabc"} {
		var out strings.Builder
		b := &bench{options: options{history: folder}, out: &out}
		b.result.Commit = commit
		b.result.Drains = []drainResult{{What: "walrelay, keep", Socket: "TCP", Rate: 100_000, CPU: 4.5}}
		b.result.Latencies = []latency{{What: "walrelay", Rate: 200, Relay: percentiles{P50: 0.75, P99: 4}}}
		if err := b.saveHistory(t.Context()); err != nil {
			t.Fatal(err)
		}

		want := []string{"saved in"}
		if commit != "v1" {
			want = []string{"v1.txt", "v2-3-gabc.txt", "Drain/walrelay,_keep/TCP", "Latency/walrelay/200_a_second", "cpu-µs/row", "p99-ms"}
		}

		for _, piece := range want {
			if !strings.Contains(out.String(), piece) {
				t.Errorf("%s: output lacks %q:\n%s", commit, piece, out.String())
			}
		}
	}

	if text, err := os.ReadFile(filepath.Join(folder, "v1.txt")); err != nil ||
		!strings.Contains(string(text), "BenchmarkDrain/walrelay,_keep/TCP 1 100000 rows/s 4.5 cpu-µs/row\n") {
		t.Errorf("%v: %s", err, text)
	}
}
