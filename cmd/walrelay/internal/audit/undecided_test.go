package audit

import "testing"

func TestClassifyAbsentRow(t *testing.T) {
	const horizon, before, after = 100 * clockSkew, 98 * clockSkew, 101 * clockSkew
	var (
		intact    = evidence{horizon: horizon, trustsXmin: true}
		wrapped   = evidence{horizon: horizon, trustsXmin: true, wrapped: true}
		rewritten = evidence{horizon: horizon} // or moved to another cluster
		unknown   = evidence{}
	)

	for _, c := range []struct {
		name     string
		evidence evidence
		created  int64
		why      cause
		want     string
	}{
		{"recent xmin", intact, undated, noCause, "missing"},
		{"backdated by its writer", intact, before, noCause, "missing"},
		{"expired", intact, after, retention, "expired"},
		{"superseded", intact, undated, compaction, "compacted"},
		{"updated", intact, after, otherContent, "changed"},
		{"xmin of any epoch", wrapped, undated, noCause, "missing, with a warning"},
		{"xmin confirmed by the time", wrapped, after, noCause, "missing"},
		{"renewed xmin, no time", rewritten, undated, noCause, "unsent"},
		{"renewed xmin, no time, trimmed topic", rewritten, undated, retention, "expired"},
		{"renewed xmin, created since", rewritten, after, noCause, "missing"},
		{"renewed xmin, writer's clock lags", rewritten, horizon - clockSkew, noCause, "missing"},
		{"renewed xmin, created since, trimmed topic", rewritten, after, retention, "expired"},
		{"renewed xmin, created before", rewritten, before, noCause, "old"},
		{"renewed xmin, created before, trimmed topic", rewritten, before, retention, "old"},
		{"no horizon", unknown, after, noCause, "unsent"},
		{"no horizon, trimmed topic", unknown, before, retention, "expired"},
	} {
		a := Absent{evidence: c.evidence}
		got := ""
		if err := a.add(&label{rowID: []byte("1"), created: c.created}, "events", c.why); err != nil {
			t.Fatal(err)
		}
		if a.Missing.Len() > 0 {
			got = "missing"
		}

		for _, g := range Groups() {
			if a.Undecided[g].Len() > 0 {
				got += g.String()
			}
		}

		if a.MayPredateWraparound > 0 {
			got += ", with a warning"
		}
		if got != c.want {
			t.Errorf("%s: %s, want %s", c.name, got, c.want)
		}
	}
}
