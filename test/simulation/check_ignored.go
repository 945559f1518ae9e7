package simulation

import "walrelay/test/pgfake"

// checkIgnored verifies that no relay has counted more ignored rows than the transactions have inserted as published.
func (w *world) checkIgnored(txns []*pgfake.Txn) {
	inserted := 0.0
	for _, txn := range txns {
		for _, r := range txn.Rows() {
			if r.Relation == "" && !r.PublishedAt.IsZero() {
				inserted++
			}
		}
	}

	for _, p := range w.exited {
		families, err := p.metrics.Gather()
		if err != nil {
			w.violate(NothingRuns, "the metrics of relay %d: %v", p.n, err)
		}

		for _, f := range families {
			if counted := f.Metric[0].GetCounter().GetValue(); f.GetName() == "walrelay_rows_ignored_total" && counted > inserted {
				w.violate(Faithful, "relay %d has counted %v ignored rows, but %v were inserted", p.n, counted, inserted)
			}
		}
	}
}
