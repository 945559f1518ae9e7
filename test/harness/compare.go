package harness

import (
	"slices"
	"testing"
	"time"
)

// Compare benchmarks ours against the equivalent plain SQL, bare. The two alternate, so that
// machine load affects both equally. It reports both medians and their ratio, x-bare.
func Compare(b *testing.B, bare, ours func() error) {
	b.Helper()
	run := []func() error{bare, ours}
	took := [2][]time.Duration{}

	for _, f := range run { // warm up the prepared statements
		if err := f(); err != nil {
			b.Fatal(err)
		}
	}

	for n := 0; b.Loop(); n++ {
		for i := range run {
			which := (i + n) % len(run)
			began := time.Now()
			if err := run[which](); err != nil {
				b.Fatal(err)
			}
			took[which] = append(took[which], time.Since(began))
		}
	}

	median := func(d []time.Duration) float64 { slices.Sort(d); return float64(d[len(d)/2]) }
	b.ReportMetric(median(took[0])/1e3, "µs-bare")
	b.ReportMetric(median(took[1])/1e3, "µs-ours")
	b.ReportMetric(median(took[1])/median(took[0]), "x-bare")
}
