package replication

import (
	"testing"
	"testing/synctest"
	"time"

	"walrelay/checkpoint"
)

func TestOnlySmallBatchesWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, _ := markingEnv(false)
		e.fullBatch = 2
		small := make([]checkpoint.Pending, 1)
		full := make([]checkpoint.Pending, 2)

		for name, c := range map[string]struct {
			last, next []checkpoint.Pending
			want       time.Duration
		}{
			"no rows":            {small, nil, never},
			"steady flow":        {small, small, settleInterval},
			"a full batch":       {small, full, 0},
			"after a full batch": {full, small, 0},
			"a dead letter":      {small, []checkpoint.Pending{{DeadLettered: true}}, 0},
		} {
			m := &marker{env: e}
			m.begin(c.last)
			if got := m.due(c.next); got != c.want {
				t.Errorf("%s: due in %v, want %v", name, got, c.want)
			}
		}
	})
}

func TestLockedRowsAreRetriedWithBackoff(t *testing.T) {
	m := &marker{backoff: retryMax / 2}
	for _, want := range []time.Duration{retryMax / 2, retryMax, retryMax} {
		m.after = 7
		m.leftRows = true
		if got := m.restart(); got != want || m.after != 0 {
			t.Errorf("the pass restarts after token %d in %v, want the oldest row in %v", m.after, got, want)
		}
	}
	if got := m.restart(); got != never {
		t.Errorf("a pass that has left no rows is repeated in %v", got)
	}
}
