package main

import (
	"strings"
	"testing"
)

func TestReportShowsMediansAndRanges(t *testing.T) {
	r := result{Peers: []peerResult{{Name: "a"}, {Name: "b"}}}
	for _, v := range []float64{900, 100, 200, 400} {
		r.record("gap", v, "ms")
		r.Peers[1].record("p50", v, "ms")
		r.Drains = append(r.Drains, drainResult{What: "keep", Socket: "TCP", Rate: v})
	}

	got := strings.Join(strings.Fields(r.text()), " ")
	for _, want := range []string{"gap, ms 300 (100-900) 4", "p50, ms - 300 (100-900)", "keep TCP 300 (100-900) - - - - - 4"} {
		if !strings.Contains(got, want) {
			t.Errorf("report lacks %q:\n%s", want, r.text())
		}
	}
}
