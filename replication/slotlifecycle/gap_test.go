package slotlifecycle

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"walrelay/checkpoint"
	"walrelay/delivery"
	"walrelay/postgres/slot"
	"walrelay/postgres/state"
	"walrelay/postgres/table"
)

// newOffline returns the parts of a relay with RELAY_MODE=wal and no server, and their log.
func newOffline() (*Controller, *strings.Builder) {
	log := new(strings.Builder)
	names := slot.NewNames(slotName, slotName)
	deps := &delivery.Deps{Outbox: &table.Outbox{AfterPublish: checkpoint.Mark, Names: names}, Log: slog.New(slog.NewTextHandler(log, nil))}
	return New(Options{Deps: deps, Latest: new(delivery.LatestAdmission), Names: names, Registry: prometheus.NewRegistry(), MaxRetainedWAL: 1 << 20}), log
}

func TestRetriedGapIsReportedOnce(t *testing.T) {
	ctl, log := newOffline()
	for _, step := range []struct {
		gap  state.Gap
		want int
	}{
		{state.Gap{Cause: state.CauseSlotLost, From: 100, To: 200}, 1},
		{state.Gap{Cause: state.CauseSlotLost, From: 100, To: 300}, 1},
		{state.Gap{Cause: state.CauseSlotGone, From: 100, To: 300}, 2},
		{state.Gap{Cause: state.CauseSlotGone, From: 400, To: 500}, 3},
	} {
		ctl.Gaps.report(step.gap)
		if got := strings.Count(log.String(), "WAL gap:"); got != step.want || ctl.Gaps.Last().To != step.gap.To {
			t.Errorf("after %+v: %d reports, want %d; the last gap is %+v", step.gap, got, step.want, ctl.Gaps.Last())
		}
	}
}
